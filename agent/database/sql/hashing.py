"""PostgreSQL's partition hash (Jenkins' lookup3) on little-endian servers.

Bucket counts are powers of two, so only the low 32 bits of the 64-bit hash are computed.
"""

from typing import Final

INTEGER: Final = "integer"
TEXT: Final = "text"
UUID: Final = "uuid"
KEY_TYPES: Final = {"int2": INTEGER, "int4": INTEGER, "int8": INTEGER, "text": TEXT, "varchar": TEXT, "uuid": UUID}
"""Types in one family hash equal values equally."""

_MASK: Final = 0xFFFFFFFF
_SEED_HIGH: Final = 0x7A5B2236
_SEED_LOW: Final = 0x7996DCFD
_COMBINE: Final = 0x15E5A8E3
_SQL_FUNCTIONS: Final = {INTEGER: "hashint8extended", TEXT: "hashtextextended", UUID: "uuid_hash_extended"}


def _rotate(value: int, bits: int) -> int:
    return (value << bits | value >> (32 - bits)) & _MASK


def _mix(a: int, b: int, c: int) -> tuple[int, int, int]:
    a, b, c = a & _MASK, b & _MASK, c & _MASK
    for bits in (4, 6, 8, 16, 19, 4):
        a, b, c = b, (c + b) & _MASK, ((a - c) & _MASK) ^ _rotate(c, bits)
    return a, b, c


def _fold(target: int, source: int, bits: int) -> int:
    return ((target ^ source) - _rotate(source, bits)) & _MASK


def _finish(a: int, b: int, c: int) -> int:
    c = _fold(c, b & _MASK, 14)
    a = _fold(a, c, 11)
    b = _fold(b, a, 25)
    c = _fold(c, b, 16)
    a = _fold(a, c, 4)
    b = _fold(b, a, 14)
    return (_fold(c, b, 24) + _COMBINE) & _MASK


def _start(length: int) -> tuple[int, int, int]:
    state = 0x9E3779B9 + length + 3923095
    return _mix(state + _SEED_HIGH, state + _SEED_LOW, state)


_INTEGER_START: Final = _start(4)


def hash_integer(value: int) -> int:
    high = value >> 32
    a, b, c = _INTEGER_START
    return _finish(a + ((value ^ (high if value >= 0 else ~high)) & _MASK), b, c)


def _word(data: bytes, at: int) -> int:
    return data[at] | data[at + 1] << 8 | data[at + 2] << 16 | data[at + 3] << 24


def hash_bytes(data: bytes) -> int:
    a, b, c = _start(len(data))
    whole = len(data) - len(data) % 12
    for at in range(0, whole, 12):
        a, b, c = _mix(a + _word(data, at), b + _word(data, at + 4), c + _word(data, at + 8))
    tail = data[whole:] + bytes(12)
    return _finish(a + _word(tail, 0), b + _word(tail, 4), c + (_word(tail, 8) << 8))


def bucket_sql(expression: str, family: str, buckets: int) -> str:
    """An SQL expression for the bucket of a key. PostgreSQL stores rows with a NULL key in bucket 0."""
    mask = buckets - 1
    seed = _SEED_HIGH << 32 | _SEED_LOW
    hashed = f"pg_catalog.{_SQL_FUNCTIONS[family]}({expression}, {seed})"
    return f"coalesce((({hashed} & {mask}) + {_COMBINE}) & {mask}, 0)"
