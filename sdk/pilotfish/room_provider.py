"""The client side of the y-websocket protocol: keeps a pycrdt document and presence in sync with a room."""

import asyncio
import json
import random
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final

import aiohttp
from pycrdt import Decoder, Doc, Subscription, TransactionEvent, write_message, write_var_uint

from pilotfish.errors import AccessDenied, InvalidRequest, NotConfigured, NotFound, SidecarError, TooLarge
from pilotfish.transport import BACKOFF_S, BACKOFF_S_MAX, Api, json_body, segment

SYNC_REQUEST: Final = b"\0\0"
SYNC_RESPONSE: Final = b"\0\1"
UPDATE: Final = b"\0\2"
AWARENESS: Final = b"\1"
FLUSH: Final = b"\x66"
RELOAD: Final = b"\x67"
HEARTBEAT_S: Final = 15.0
"""Presence expires after twice this time."""
FINAL_CLOSE_CODES: Final = range(4400, 4500)
_ERRORS: Final[dict[int, tuple[type[SidecarError], str]]] = {
    4403: (AccessDenied, "forbidden"),
    4410: (NotFound, "not_found"),
    4413: (TooLarge, "too_large"),
}


class Provider:
    def __init__(self, api: Api, name: str) -> None:
        self.doc: Doc[Any] = Doc()
        self.presence: dict[int, Any] = {}
        self.synced = False
        self.version = 0
        """Grows with each change to the document or to presence."""
        self.edits = 0
        self.saved_edits = 0
        self.error: SidecarError | None = None
        """Why the provider stopped for good."""
        self.last_failure = "no response"
        self._api = api
        self._path = f"/v1/rooms/{segment(name)}"
        self._outbox: asyncio.Queue[bytes] | None = None
        self._changed = asyncio.Event()
        self._observed: list[tuple[Doc[Any], Subscription]] = []
        self._applying = False
        self._state = b"null"
        self._clock = 0
        self._presence_id = self.doc.client_id

    async def run(self) -> None:
        """Stay connected until cancelled, or until the agent refuses for good."""
        self._observe()
        pause = BACKOFF_S
        try:
            while True:
                await self._connect()
                pause = BACKOFF_S if self.synced else min(2 * pause, BACKOFF_S_MAX)
                self.synced = False
                self.presence.clear()
                self._notify(changed=True)
                await asyncio.sleep(random.uniform(0.5, 1.0) * pause)
        except SidecarError as error:
            self.error = error
        finally:
            self._unobserve(keep=0)
            self.synced = False
            self.error = self.error or SidecarError("this participant has left the room", "closed")
            self._notify()

    async def wait_for(self, condition: Callable[[], object]) -> None:
        while not condition():
            if self.error is not None:
                raise self.error
            await self._changed.wait()

    def set_presence(self, state: object) -> None:
        self._state = json_body(state)
        self._announce()

    def request_flush(self) -> None:
        self._send(FLUSH, b"%d" % self.edits)

    async def _connect(self) -> None:
        try:
            async with await self._api.websocket(self._path, 2 * HEARTBEAT_S) as socket:
                await self._exchange(socket)
        except aiohttp.WSServerHandshakeError as error:
            if error.status == 404:
                raise NotConfigured("rooms need `documents:` in the agent's configuration", "not_found", 404) from None
            if error.status in (401, 403):
                code = "unauthenticated" if error.status == 401 else "forbidden"
                raise AccessDenied(f"joining {self._path} needs write access to the room", code, error.status) from None
            if error.status < 500:
                raise InvalidRequest(f"the agent refused {self._path} with status {error.status}", "bad_request", error.status) from None
            self.last_failure = f"status {error.status}"
        except (aiohttp.ClientError, OSError) as error:
            self.last_failure = str(error)

    async def _exchange(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self._outbox = asyncio.Queue()
        tasks = asyncio.create_task(_write(socket, self._outbox)), asyncio.create_task(self._renew_presence())
        try:
            self.request_flush()
            self._send(SYNC_REQUEST, self.doc.get_state())
            while (message := await socket.receive()).type is aiohttp.WSMsgType.BINARY:
                self._receive(message.data)
        finally:
            self._outbox = None
            for task in tasks:
                task.cancel()
        self.last_failure = message.extra or "the connection was lost"
        if message.type is aiohttp.WSMsgType.CLOSE and message.data in FINAL_CLOSE_CODES:
            kind, code = _ERRORS.get(message.data, (InvalidRequest, "bad_request"))
            raise kind(self.last_failure, code)

    def _receive(self, message: bytes) -> None:
        kind = message[: 2 if message[0] == 0 else 1]
        payload = Decoder(message[len(kind) :]).read_message() or b""
        if kind == SYNC_REQUEST:
            self._send(SYNC_RESPONSE, self.doc.get_update(payload))
        elif kind in (SYNC_RESPONSE, UPDATE):
            self._applying = True
            try:
                self.doc.apply_update(payload)
            finally:
                self._applying = False
            self.synced = True
        elif kind == AWARENESS:
            self._receive_presence(Decoder(payload))
        elif kind == FLUSH:
            self.saved_edits = int(payload)
        elif kind == RELOAD:
            self._reload(payload)
        self._notify()

    def _reload(self, snapshot: bytes) -> None:
        """pycrdt cannot apply an edit that splits a surrogate pair, so continue from the agent's snapshot plus the local edits.

        The previous document stays observed: edits through a stale reference still reach the room.
        """
        old, self.doc = self.doc, Doc()
        self.doc.apply_update(snapshot)
        self.doc.apply_update(old.get_update(self.doc.get_state()))
        self._observe()
        self._unobserve(keep=2)
        self.version += 1

    def _receive_presence(self, decoder: Decoder) -> None:
        for _ in range(decoder.read_var_uint()):
            client, _clock, state = decoder.read_var_uint(), decoder.read_var_uint(), json.loads(decoder.read_var_string())
            if client != self._presence_id and state != self.presence.get(client):
                if state is None:
                    del self.presence[client]
                else:
                    self.presence[client] = state
                self.version += 1

    def _observe(self) -> None:
        self._observed.append((self.doc, self.doc.observe(self._on_update)))

    def _unobserve(self, keep: int) -> None:
        """pycrdt never frees an observed document."""
        while len(self._observed) > keep:
            doc, subscription = self._observed.pop(0)
            doc.unobserve(subscription)

    def _on_update(self, event: TransactionEvent) -> None:
        if not self._applying:
            self.edits += 1
            self._send(UPDATE, event.update)
        self._notify(changed=True)

    async def _renew_presence(self) -> None:
        while True:
            self._announce()
            await asyncio.sleep(HEARTBEAT_S)

    def _announce(self) -> None:
        self._clock += 1
        self._send(AWARENESS, b"".join(map(write_var_uint, (1, self._presence_id, self._clock))) + write_message(self._state))

    def _send(self, kind: bytes, payload: bytes) -> None:
        """While disconnected nothing is queued: the next sync carries the edits."""
        if self._outbox is not None:
            self._outbox.put_nowait(kind + write_message(payload))

    def _notify(self, changed: bool = False) -> None:
        self.version += changed
        self._changed.set()
        self._changed.clear()


async def _write(socket: aiohttp.ClientWebSocketResponse, outbox: asyncio.Queue[bytes]) -> None:
    with suppress(aiohttp.ClientError, OSError):  # the reader notices the closed connection
        while True:
            await socket.send_bytes(await outbox.get())
