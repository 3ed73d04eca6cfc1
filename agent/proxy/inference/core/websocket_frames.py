"""Follows the messages that a WebSocket server sends (RFC 6455 section 5), without extensions and without keeping them."""

from typing import Final, NamedTuple

POLICY_VIOLATION: Final = 1008
SERVICE_RESTART: Final = 1012
_FINAL: Final = 0x80
_CONTROL: Final = 0x08
_TEXT: Final = 0x1
_CLOSE: Final = 0x8
_EXTENDED_LENGTH_BYTES: Final = {126: 2, 127: 8}


class Fragment(NamedTuple):
    data: bytes
    starts_message: bool
    ends_message: bool
    end: int
    """The position after it in the input."""


class MessageReader:
    def __init__(self) -> None:
        self._header = b""
        """An incomplete frame header."""
        self._first_byte = 0
        self._left = 0
        self._in_message = False

    @property
    def is_between_messages(self) -> bool:
        return not self._header and self._left == 0 and not self._in_message

    def feed(self, data: bytes) -> list[Fragment]:
        """The parts of text and binary messages in this input."""
        carried = len(self._header)
        data, self._header = self._header + data, b""
        fragments = []
        at = 0
        while at < len(data):
            if self._left == 0:
                payload_at = self._read_header(data, at)
                if payload_at is None:
                    self._header = data[at:]
                    break
                at = payload_at
            payload = data[at : at + self._left]
            at += len(payload)
            self._left -= len(payload)
            if not self._first_byte & _CONTROL:
                ends_message = self._left == 0 and bool(self._first_byte & _FINAL)
                fragments.append(Fragment(payload, not self._in_message, ends_message, at - carried))
                self._in_message = not ends_message
        return fragments

    def _read_header(self, data: bytes, at: int) -> int | None:
        """Returns where the payload starts, or None if the header is incomplete."""
        if at + 2 > len(data):
            return None
        length = data[at + 1] & 0x7F
        end = at + 2 + _EXTENDED_LENGTH_BYTES.get(length, 0)
        if end > len(data):
            return None
        self._first_byte = data[at]
        self._left = int.from_bytes(data[at + 2 : end], "big") if length in _EXTENDED_LENGTH_BYTES else length
        return end


def text_frame(text: bytes) -> bytes:
    """For a text below 64 KiB."""
    length = bytes([len(text)]) if len(text) < 126 else bytes([126]) + len(text).to_bytes(2, "big")
    return bytes([_FINAL | _TEXT]) + length + text


def close_frame(code: int) -> bytes:
    return bytes([_FINAL | _CLOSE, 2]) + code.to_bytes(2, "big")
