"""Inserts a GOAWAY frame into what an HTTP/2 server sends, so that its client opens further streams on another connection."""

from typing import Final

GRACEFUL_GOAWAY: Final = bytes.fromhex("000008 07 00 00000000 7fffffff 00000000")
"""It names the highest stream ID, so it refuses no stream that the client has already opened (RFC 9113, section 6.8)."""
_HEADER_BYTES: Final = 9
_SETTINGS: Final = 0x4
_GOAWAY: Final = 0x7
_FIELD_BLOCK_TYPES: Final = (0x1, 0x5, 0x9)
"""HEADERS, PUSH_PROMISE and CONTINUATION. No other frame may come between the frames of one field block."""
_END_HEADERS: Final = 0x4


class GoawayInserter:
    """It must see all of the server's bytes, from the first."""

    def __init__(self) -> None:
        self._header = b""
        self._payload_left = 0
        self._has_preface = False
        self._is_in_field_block = False
        self._is_requested = False
        self._is_done = False
        """Set by any GOAWAY, since a later one must not name a higher stream. Also set if the server does not speak HTTP/2."""

    def request(self) -> bytes:
        """Return the frame if it can be written now. Otherwise `forward` inserts it as soon as it can."""
        self._is_requested = True
        return self.forward(b"")

    def forward(self, data: bytes) -> bytes:
        """Return the bytes to write to the client in place of `data`."""
        position = 0
        while not self._is_done:
            if self._is_requested and self._is_between_frames():
                self._is_done = True
                return data[:position] + GRACEFUL_GOAWAY + data[position:]
            if position == len(data):
                break
            position += self._skip_payload(len(data) - position) if self._payload_left else self._read_header(data, position)
        return data

    def _is_between_frames(self) -> bool:
        return self._has_preface and not (self._header or self._payload_left or self._is_in_field_block)

    def _skip_payload(self, available: int) -> int:
        skipped = min(available, self._payload_left)
        self._payload_left -= skipped
        return skipped

    def _read_header(self, data: bytes, position: int) -> int:
        piece = data[position : position + _HEADER_BYTES - len(self._header)]
        self._header += piece
        if len(self._header) == _HEADER_BYTES:
            self._begin_frame(self._header)
            self._header = b""
        return len(piece)

    def _begin_frame(self, header: bytes) -> None:
        kind, flags = header[3], header[4]
        is_http2 = self._has_preface or kind == _SETTINGS
        self._is_done = kind == _GOAWAY or not is_http2
        self._has_preface = True
        self._payload_left = int.from_bytes(header[:3])
        self._is_in_field_block = kind in _FIELD_BLOCK_TYPES and not flags & _END_HEADERS
