"""Participants of rooms, reduced to the bytes that a Yjs client sends."""

import asyncio
import re
import time
from random import getrandbits
from typing import Any

from agent.core.yjs.encoding import prefixed, uints
from agent.core.yjs.messages import Kind, encode
from agent.rooms.frames import KEEP_ALIVE
from loadtest.documents.fleet import SENTENCE
from loadtest.users.watchers import handshake, masked

ROOM_SIZE = 5
_BINARY = 0x82
_PONG = 0x8A
_STRING = 4
_HAS_ORIGIN = 0x80
_MARK = re.compile(rb"\[due ([0-9.]+)\]")


class Author:
    """One Yjs client's insertions into a shared text."""

    def __init__(self) -> None:
        self._client = getrandbits(32)
        self._clock = 0

    def append(self, text: bytes) -> bytes:
        """The update that continues its earlier text, which is ASCII."""
        if self._clock:
            position = bytes([_STRING | _HAS_ORIGIN]) + uints(self._client, self._clock - 1)
        else:
            position = uints(_STRING, 1) + prefixed(b"story")
        heading = uints(1, 1, self._client, self._clock)
        self._clock += len(text)
        return heading + position + prefixed(text) + uints(0)


class Typist(asyncio.Protocol):
    """Appends sentences to a shared text. Each states when it was due, so that those who receive it can add to `delays_s`."""

    transport: Any

    def __init__(self, room: int, delays_s: list[float]) -> None:
        self.has_joined = asyncio.get_running_loop().create_future()
        self._room = room
        self._delays_s = delays_s
        self._author = Author()

    def connection_made(self, transport: Any) -> None:
        self.transport = transport
        transport.write(handshake(f"/v1/rooms/room-{self._room}"))

    def data_received(self, data: bytes) -> None:
        if not self.has_joined.done():
            if not data.startswith(b"HTTP/1.1 101 "):
                self.has_joined.set_exception(RuntimeError(data.decode(errors="replace")))
                return
            self.has_joined.set_result(None)
            self._send(Kind.SYNC_REQUEST, uints(0))
        if data.endswith(KEEP_ALIVE):
            self.transport.write(masked(_PONG, b""))
        for due in _MARK.findall(data):
            self._delays_s.append(time.monotonic() - float(due))

    def append(self, due: float) -> None:
        text = f"[due {due:.4f}] {SENTENCE}".encode()
        self._send(Kind.UPDATE, self._author.append(text))

    def _send(self, kind: Kind, payload: bytes) -> None:
        self.transport.write(masked(_BINARY, encode(kind, payload)))
