"""Maps each key to one of 16,384 hash slots."""

from binascii import crc32
from typing import Final

SLOTS: Final = 16_384
"""Fine enough that a slot is a fiftieth of a percent of a table of 32 members, small enough that the table is one list
(docs/design/control-plane.md, on placement)."""


def slot_of(key: bytes) -> int:
    """The slot of a key: the low bits of its CRC-32."""
    return crc32(key) & 16_383
