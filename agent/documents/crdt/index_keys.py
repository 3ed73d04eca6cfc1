"""Encodes JSON values as byte strings that sort like the values: null, false, true, numbers, then strings by code point.

No encoding is a prefix of another, so the keys of several fields can be joined. The encoding is part of the storage format.
"""

import struct
from hashlib import blake2b
from typing import Final

Scalar = None | bool | int | float | str
TEXT_BYTES_MAX: Final = 120
"""Longer strings sort by this many bytes. A hash keeps equality exact."""
END: Final = b"\xff"
"""Follows every key."""
_NUMBER_MAX: Final = 10**308
_NONZERO: Final = bytes((byte + 1) % 256 for byte in range(256))


def encode_key(value: Scalar) -> bytes:
    if value is None:
        return b"\x01"
    if isinstance(value, bool):
        return b"\x02" + bytes([value])
    if isinstance(value, str):
        text = value.encode()
        rest = b"\x01" + blake2b(text, digest_size=8).digest() if len(text) > TEXT_BYTES_MAX else b"\x00"
        return b"\x04%b\x00%b" % (text[:TEXT_BYTES_MAX].translate(_NONZERO), rest)
    number = float(value if isinstance(value, float) else min(max(value, -_NUMBER_MAX), _NUMBER_MAX)) + 0.0  # -0.0 becomes 0.0
    (bits,) = struct.unpack(">Q", struct.pack(">d", number))
    rounding = 0 if isinstance(value, float) else min(max(value - int(number), -32768), 32767)  # keeps 64-bit IDs apart
    return struct.pack(">BQH", 3, bits ^ (2**64 - 1 if number < 0 else 2**63), rounding + 32768)


def type_range(value: Scalar) -> tuple[bytes, bytes]:
    """Bounds of all keys with the value's type."""
    tag = encode_key(value)[0]
    return bytes([tag]), bytes([tag + 1])
