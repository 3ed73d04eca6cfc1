"""The users' sockets. Everything that is written carries a mark such as `[7]`, which a reader reports when it arrives."""

import asyncio
import json
import re
import time
from typing import Any
from urllib.parse import urlencode

from agent.documents.yjs.encoding import prefixed, uints
from agent.documents.yjs.messages import Kind, encode
from loadtest.users.deliveries import Deliveries
from loadtest.users.frames import handshake, masked, split_frame
from loadtest.users.typists import Author

MARK = re.compile(rb"\[\d+\]")
_TEXT = 0x81
_BINARY = 0x82
_PING = 0x89
_PONG = 0x8A
_HOCUSPOCUS_AUTHENTICATION = uints(2, 0, 0)


class Reader(asyncio.Protocol):
    transport: Any

    def __init__(self, deliveries: Deliveries) -> None:
        self.deliveries = deliveries
        self._buffer = b""
        self._is_open = False
        self._has_frame = asyncio.Event()

    async def connect(self, address: str, path: str) -> None:
        """Returns once the server has sent a frame."""
        host, port = address.split(":")
        self.transport, _ = await asyncio.get_running_loop().create_connection(lambda: self, host, int(port))
        self.transport.write(handshake(path))
        await asyncio.wait_for(self._has_frame.wait(), 60)

    def data_received(self, data: bytes) -> None:
        self._buffer += data
        if not self._is_open:
            if b"\r\n\r\n" not in self._buffer:
                return
            self._buffer = self._buffer.partition(b"\r\n\r\n")[2]
            self._is_open = True
            self.on_open()
        while (split := split_frame(self._buffer)) is not None:
            opcode = self._buffer[0]
            payload, self._buffer = split
            self._has_frame.set()
            if opcode == _PING:
                self.transport.write(masked(_PONG, payload))
            elif opcode in (_TEXT, _BINARY):
                self.on_frame(payload)

    def connection_lost(self, error: Exception | None) -> None:
        self.deliveries.problems.append("a connection ended")

    def on_open(self) -> None:
        pass

    def on_frame(self, payload: bytes) -> None:
        self.report_marks(payload)

    def report_marks(self, payload: bytes) -> None:
        for mark in MARK.findall(payload):
            self.deliveries.on_arrival((self, mark.decode()), time.monotonic())


class LiveReader(Reader):
    """Watches a conversation and the tokens of its replies, as the SDKs do."""

    def __init__(self, deliveries: Deliveries, persona: str, conversation: str, token: str) -> None:
        super().__init__(deliveries)
        self._token = token
        self._targets = [f"/v1/personas/{persona}/changes?conversation={conversation}"]
        """By watch ID."""

    def on_open(self) -> None:
        self._request(0, {"cursor": ""})

    def _request(self, watch: int, page: dict[str, Any]) -> None:
        query = {"after": page["cursor"], "session": page.get("session", ""), "wait": "25s", "timeout": "30s"}
        frame = {"id": watch, "get": f"{self._targets[watch]}&{urlencode(query)}", "token": self._token}
        self.transport.write(masked(_TEXT, json.dumps(frame).encode()))

    def on_frame(self, payload: bytes) -> None:
        super().on_frame(payload)
        if not (frame := json.loads(payload)):
            return
        page = frame["body"]
        if frame["status"] != 200:
            self.deliveries.problems.append(f"watch: {page['error']}")
            return
        for message in page.get("messages", ()):
            if message.get("status") == "streaming":
                self._follow(message["id"], len(message["content"]))
        if not frame.get("continues") and page.get("status", "streaming") == "streaming":
            self._request(frame["id"], page)

    def _follow(self, reply: str, offset: int) -> None:
        target = self._targets[0].replace("/changes?", f"/stream?id={reply}&alternative={reply}&")
        if target not in self._targets:
            self._targets.append(target)
            self._request(len(self._targets) - 1, {"cursor": offset})


class Participant(Reader):
    """Of a room. Hocuspocus expects the room's name before each message."""

    def __init__(self, deliveries: Deliveries, hocuspocus_room: str = "") -> None:
        super().__init__(deliveries)
        self._prefix = prefixed(hocuspocus_room.encode()) if hocuspocus_room else b""
        self._author = Author()

    def on_open(self) -> None:
        if self._prefix:
            self._send(_HOCUSPOCUS_AUTHENTICATION)
        self._send(encode(Kind.SYNC_REQUEST, uints(0)))

    def append(self, text: str) -> None:
        self._send(encode(Kind.UPDATE, self._author.append(text.encode())))

    def _send(self, message: bytes) -> None:
        self.transport.write(masked(_BINARY, self._prefix + message))
