"""The live connection: one WebSocket that carries the requests of all watches, in place of a long poll for each."""

import asyncio
import json
import random
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final

import aiohttp

SILENCE_S: Final = 60.0
"""The agent sends a heartbeat every 25 seconds."""
REFUSED_S: Final = 60.0
"""After a refused handshake, watches use long polls for this long. The agent may be older, or a proxy may block WebSockets."""
SPREAD_S_MAX: Final = 30.0
_RESTARTING: Final = 1012
Response = tuple[int, bytes]


class LiveConnection:
    """Opens when a watch needs it. The agent closes it some time after the last one has ended."""

    def __init__(self, connect: Callable[[], Awaitable[aiohttp.ClientWebSocketResponse]]) -> None:
        self._connect = connect
        self._connecting = asyncio.Lock()
        self._socket: aiohttp.ClientWebSocketResponse | None = None
        self._reader: asyncio.Task[None] | None = None
        self._waiting: dict[int, asyncio.Future[Response]] = {}
        self._refused_until = 0.0
        self._reconnect_at = 0.0

    async def request(self, watch: int, target: str, token: str) -> Response | None:
        """The status and body, however long that takes. None: use a long poll instead. Raises aiohttp's exceptions or OSError."""
        socket = await self._open()
        if socket is None:
            return None
        waiting = self._waiting
        response: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        waiting[watch] = response
        try:
            await socket.send_json({"id": watch, "get": target, "token": token})
            return await response
        except asyncio.CancelledError:
            with suppress(aiohttp.ClientError, OSError):
                await socket.send_json({"id": watch})
            raise
        finally:
            del waiting[watch]
            if not response.cancel() and not response.cancelled():
                response.exception()  # the connection may have ended while this was still sending

    async def _open(self) -> aiohttp.ClientWebSocketResponse | None:
        async with self._connecting:
            if self._socket is None and time.monotonic() >= self._refused_until:
                await asyncio.sleep(self._reconnect_at - time.monotonic())
                try:
                    self._socket = await self._connect()
                except (aiohttp.ClientResponseError, TimeoutError):
                    self._refused_until = time.monotonic() + REFUSED_S
                else:
                    self._reader = asyncio.create_task(self._read(self._socket, self._waiting))
            return self._socket

    async def _read(self, socket: aiohttp.ClientWebSocketResponse, waiting: "dict[int, asyncio.Future[Response]]") -> None:
        try:
            with suppress(aiohttp.ClientError, ValueError):
                while (message := await socket.receive(SILENCE_S)).type is aiohttp.WSMsgType.TEXT:
                    frame = json.loads(message.data)
                    response = waiting.get(frame.get("id"))
                    if response is not None and not response.done():
                        response.set_result((frame["status"], json.dumps(frame["body"]).encode()))
                if message.type is aiohttp.WSMsgType.CLOSE and message.data == _RESTARTING:
                    spread_s = min(float(str(message.extra).rpartition(" ")[2]), SPREAD_S_MAX)
                    self._reconnect_at = time.monotonic() + random.uniform(0, spread_s)
        except TimeoutError:  # a page may be too large for this link, and only a long poll can see its progress
            self._refused_until = time.monotonic() + REFUSED_S
        finally:
            self._socket = None
            self._waiting = {}
            for response in waiting.values():
                if not response.done():
                    response.set_exception(ConnectionResetError("the live connection has ended"))
            await socket.close()

    async def close(self) -> None:
        if self._reader is not None:
            self._reader.cancel()
            await asyncio.gather(self._reader, return_exceptions=True)
