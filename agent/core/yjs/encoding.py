"""The lib0 binary encoding, which Yjs messages and updates use."""

import json
from typing import Final, NoReturn

NESTING_MAX: Final = 64
"""Of values and of shared types. pycrdt recurses through both on the native stack."""
INTEGER_MAX: Final = 2**53 - 1
_VARINT, _STRING, _OBJECT, _ARRAY, _BYTES = 125, 119, 118, 117, 116
_FIXED_SIZES: Final = {127: 0, 126: 0, 124: 4, 123: 8, 122: 8, 121: 0, 120: 0}
"""By type tag: undefined, null, float32, float64, int64, false and true."""


class MalformedError(ValueError):
    """The bytes are not a valid Yjs message or update."""


def uints(*values: int) -> bytes:
    """Encode variable-length unsigned integers."""
    encoded = bytearray()
    for value in values:
        while value > 0x7F:
            encoded.append(value & 0x7F | 0x80)
            value >>= 7
        encoded.append(value)
    return bytes(encoded)


def prefixed(data: bytes) -> bytes:
    return uints(len(data)) + data


class Reader:
    """Every method raises MalformedError on invalid or truncated input."""

    __slots__ = ("data", "offset")

    def __init__(self, data: bytes, offset: int = 0) -> None:
        self.data = data
        self.offset = offset

    def byte(self) -> int:
        try:
            value = self.data[self.offset]
        except IndexError:
            raise MalformedError("truncated data") from None
        self.offset += 1
        return value

    def uint(self, most: int = INTEGER_MAX) -> int:
        data, offset = self.data, self.offset
        try:
            byte = data[offset]
            value, shift = byte & 0x7F, 7
            while byte > 0x7F and shift < 56:
                offset += 1
                byte = data[offset]
                value |= (byte & 0x7F) << shift
                shift += 7
        except IndexError:
            raise MalformedError("truncated data") from None
        if byte > 0x7F or value > most:
            raise MalformedError("integer out of range")
        self.offset = offset + 1
        return value

    def take(self, size: int) -> bytes:
        start = self.offset
        self.offset += size
        if self.offset > len(self.data):
            raise MalformedError("truncated data")
        return self.data[start : self.offset]

    def prefixed(self) -> bytes:
        return self.take(self.uint())

    def string(self) -> str:
        try:
            return self.prefixed().decode()
        except UnicodeDecodeError:
            raise MalformedError("invalid UTF-8") from None

    def skip_value(self, depth: int = 0) -> None:
        """Validate and skip one tagged value."""
        if depth > NESTING_MAX:
            raise MalformedError(f"value nested deeper than {NESTING_MAX} levels")
        tag = self.byte()
        if tag in _FIXED_SIZES:
            self.take(_FIXED_SIZES[tag])
        elif tag == _VARINT:
            self.uint(2 * INTEGER_MAX + 1)  # one more bit for the sign
        elif tag == _STRING:
            self.string()
        elif tag == _BYTES:
            self.prefixed()
        elif tag in (_OBJECT, _ARRAY):
            for _ in range(self.uint()):
                if tag == _OBJECT:
                    self.string()
                self.skip_value(depth + 1)
        else:
            raise MalformedError(f"unknown value type {tag}")

    def finish(self) -> None:
        if self.offset != len(self.data):
            raise MalformedError("trailing data")


def parse_json(data: bytes) -> object:
    """Accept only what JavaScript's `JSON.parse` accepts, so that relayed data cannot throw in other clients."""
    try:
        return _JSON.decode(data.decode())
    except (ValueError, RecursionError):
        raise MalformedError("invalid JSON") from None


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(name)


_JSON: Final = json.JSONDecoder(parse_constant=_reject_constant)
