"""Puts the values that `OversizedFields` set aside back into a gRPC response, so that a long status arrives as it would directly."""

import re
from functools import cache
from typing import Final

from agent.core.http.errors import BadMessage
from agent.proxy.http.oversized_fields import LongValue

Fields = tuple[tuple[bytes, bytes], ...]

SHORTENED_BYTES: Final = 4096
_SYMBOLS_BY_BITS: Final = {
    5: b"012aceiost",
    6: b" %-./3456789=A_bdfghlmnpru",
    7: b":BCDEFGHIJKLMNOPQRSTUVWYjkqvwxyz",
    8: b"&*,;XZ",
    10: b'!"()?',
    11: b"'+|",
    12: b"#>",
    13: b"\0$@[]~",
    14: b"^}",
    15: b"<`{",
    19: b"\\",
}
"""HPACK's Huffman code (RFC 7541 appendix B) is canonical, so the lengths define it. gRPC's values use no longer codes than these."""
_CODE_BITS_MAX: Final = 19
_DIGIT_VALUES: Final = bytes.maketrans(b"0123456789abcdef", bytes(range(16)))
_ILLEGAL: Final = re.compile(rb"[\0\r\n]")


@cache
def _symbols() -> dict[int, int]:
    """By code, with a leading 1 bit that marks its length."""
    symbols: dict[int, int] = {}
    code = 1
    for bits in range(1, _CODE_BITS_MAX + 1):
        code <<= 1
        for symbol in _SYMBOLS_BY_BITS.get(bits, b""):
            symbols[code] = symbol
            code += 1
    return symbols


def _step(partial: int, nibble: int) -> tuple[int, int]:
    """The symbol that four more bits complete or else -1, and the unfinished code after it. No code is short enough to complete two."""
    symbols = _symbols()
    symbol = -1
    for shift in (3, 2, 1, 0):
        partial = partial << 1 | nibble >> shift & 1
        if partial in symbols:
            symbol, partial = symbols[partial], 1
        elif partial >> _CODE_BITS_MAX:
            raise BadMessage(502, "a long field is not printable ASCII")
    return symbol, partial


def decode_huffman(data: bytes) -> bytes:
    """Ignores an unfinished last code, so it also decodes the start of a string. Raises `BadMessage`."""
    steps: dict[int, tuple[int, int]] = {}
    text = bytearray()
    partial = 1
    for nibble in data.hex().encode().translate(_DIGIT_VALUES):
        key = partial << 4 | nibble
        if key not in steps:
            steps[key] = _step(partial, nibble)
        symbol, partial = steps[key]
        if symbol >= 0:
            text.append(symbol)
    return bytes(text)


def _decoded(value: LongValue, bytes_max: int) -> bytes:
    data = value.data[:bytes_max]
    text = decode_huffman(data) if value.is_huffman else data
    if _ILLEGAL.search(text) is not None:
        raise BadMessage(502, "a long field contains CR, LF or NUL")
    return text


def _shortened(message: LongValue) -> bytes:
    """The start of a percent-encoded text, up to a whole character."""
    text = _decoded(message, SHORTENED_BYTES)[:SHORTENED_BYTES]
    return re.sub(rb"(?:%[C-Fc-f]\w(?:%[89ABab]\w){0,3})?(?:%\w?)?\Z", b"", text, count=1) + b"..."


def with_long_values(fields: Fields, set_aside: dict[bytes, LongValue], bytes_max: int) -> Fields:
    """Beyond `bytes_max`, the status keeps its code, but its text is shortened and its details are left out. Raises `BadMessage`."""
    room = bytes_max - SHORTENED_BYTES - sum(len(name) + len(value) + 4 for name, value in fields)
    restored: list[tuple[bytes, bytes]] = []
    for name, value in fields:
        long_value = set_aside.get(value)
        if long_value is None:
            restored.append((name, value))
            continue
        text = _decoded(long_value, room) if len(long_value.data) <= room else None
        if text is not None and len(text) <= room:
            restored.append((name, text))
            room -= len(text)
        elif name == b"grpc-message":
            restored.append((name, _shortened(long_value)))
        elif name != b"grpc-status-details-bin":
            raise BadMessage(502, f"metadata of more than {bytes_max} bytes")
    return tuple(restored)
