"""Browsers, reduced to the bytes that they send: a live connection for each user, or a long poll for each watch."""

import asyncio
import json
import struct
import time
from collections.abc import Callable
from typing import Any
from urllib.parse import quote

RETRY_S = 0.5
_TEXT = 0x81


def handshake(path: str) -> bytes:
    headers = "Upgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\nSec-WebSocket-Version: 13"
    return f"GET {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n\r\n".encode()


def masked(opcode: int, payload: bytes) -> bytes:
    """A client's frame, with a mask of zeros."""
    if len(payload) < 126:
        return struct.pack("!BBI", opcode, 0x80 | len(payload), 0) + payload
    return struct.pack("!BBHI", opcode, 0x80 | 126, len(payload), 0) + payload


def split_frame(data: bytes) -> tuple[bytes, bytes] | None:
    """The payload of a server's first frame and the remaining data, or None if the frame is incomplete."""
    if len(data) < 2:
        return None
    start = {126: 4, 127: 10}.get(data[1], 2)
    end = start + (int.from_bytes(data[2:start]) if start > 2 else data[1])
    return None if len(data) < end else (data[start:end], data[end:])


class User:
    """Watches a conversation and the user's own documents. `on_message` gets the ID and the arrival time of each message."""

    def __init__(self, name: str, persona: str, token: str, on_message: Callable[[str, float], None], problems: list[str]) -> None:
        self.token = token
        self.problems = problems
        self._paths = [f"/v1/personas/{persona}/changes?conversation={name}/chat", f"/v1/documents/notes?prefix={name}/"]
        self._cursors = ["", ""]
        self._on_message = on_message
        self.has_conversation = asyncio.get_running_loop().create_future()

    @property
    def watches(self) -> range:
        return range(len(self._paths))

    def target(self, watch: int) -> str:
        return f"{self._paths[watch]}&after={quote(self._cursors[watch])}&wait=25s&timeout=10s"

    def on_response(self, watch: int, status: int, page: dict[str, Any]) -> float:
        """Returns how long to wait before the watch's next request."""
        if status != 200:
            self.problems.append(f"watch: {status} {page.get('error')}")
            return RETRY_S
        self._cursors[watch] = page["cursor"]
        for message in page.get("messages", ()):
            self._on_message(message["id"], time.monotonic())
        if watch == 0 and not self.has_conversation.done():
            self.has_conversation.set_result(None)
        return 0.0


class Connection(asyncio.Protocol):
    transport: Any

    def __init__(self, user: User) -> None:
        self.user = user
        self.buffer = b""

    def connection_lost(self, error: Exception | None) -> None:
        self.user.problems.append("a connection ended")

    def request(self, watch: int) -> None:
        raise NotImplementedError

    def continue_after(self, watch: int, status: int, page: dict[str, Any]) -> None:
        if delay_s := self.user.on_response(watch, status, page):
            asyncio.get_running_loop().call_later(delay_s, self.request, watch)
        else:
            self.request(watch)


class LiveConnection(Connection):
    _is_open = False

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        transport.write(handshake("/v1/live?push=1"))

    def request(self, watch: int) -> None:
        text = json.dumps({"id": watch, "get": self.user.target(watch), "token": self.user.token}).encode()
        self.transport.write(masked(_TEXT, text))

    def data_received(self, data: bytes) -> None:
        self.buffer += data
        if not self._is_open:
            if b"\r\n\r\n" not in self.buffer:
                return
            self.buffer = self.buffer.partition(b"\r\n\r\n")[2]
            self._is_open = True
            for watch in self.user.watches:
                self.request(watch)
        while (split := split_frame(self.buffer)) is not None:
            payload, self.buffer = split
            if payload.startswith(b'{"id"'):
                frame = json.loads(payload)
                on_response = self.user.on_response if frame.get("continues") else self.continue_after
                on_response(frame["id"], frame["status"], frame["body"])


class LongPolls(Connection):
    def __init__(self, user: User, watch: int) -> None:
        super().__init__(user)
        self._watch = watch

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        self.request(self._watch)

    def request(self, watch: int) -> None:
        head = f"GET {self.user.target(watch)} HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {self.user.token}\r\n\r\n"
        self.transport.write(head.encode())

    def data_received(self, data: bytes) -> None:
        self.buffer += data
        head, _, body = self.buffer.partition(b"\r\n\r\n")
        if body and len(body) >= int(head.partition(b"Content-Length: ")[2].partition(b"\r")[0]):
            self.buffer = b""
            self.continue_after(self._watch, int(head[9:12]), json.loads(body))
