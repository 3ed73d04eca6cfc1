"""Translates Amazon Bedrock's binary event streams into the lines of server-sent events."""

import base64
import re
import struct
from typing import Final

CONTENT_TYPE: Final = b"application/vnd.amazon.eventstream"
FRAME_BYTES_MAX: Final = 16 * 1024 * 1024
_PRELUDE: Final = struct.Struct(">II4x")
"""The sizes of the frame and of its headers, and a checksum."""
_CHECKSUM_BYTES: Final = 4
_FAILURE: Final = re.compile(rb":message-type\x07..(?:exception|error)", re.DOTALL)
_WRAPPED: Final = re.compile(rb'"bytes": ?"([^"]*)"')
"""InvokeModel carries the model's own event in base64."""


class EventStreamReader:
    def __init__(self) -> None:
        self._unread = bytearray()

    def lines_of(self, piece: bytes) -> bytes:
        """Return a line for each frame that the piece completes. Raises ValueError for a malformed one."""
        unread = self._unread
        unread += piece
        lines = []
        while len(unread) >= _PRELUDE.size:
            size, headers_size = _PRELUDE.unpack_from(unread)
            payload_at = _PRELUDE.size + headers_size
            if not payload_at + _CHECKSUM_BYTES <= size <= FRAME_BYTES_MAX:
                raise ValueError(f"a frame of {size} bytes")
            if len(unread) < size:
                break
            payload = bytes(unread[payload_at : size - _CHECKSUM_BYTES])
            if wrapped := _WRAPPED.search(payload):
                payload = base64.b64decode(wrapped[1])
            field = b"error: " if _FAILURE.search(unread[:payload_at]) else b"data: "
            lines.append(field + payload.replace(b"\n", b"") + b"\n")
            del unread[:size]
        return b"".join(lines)
