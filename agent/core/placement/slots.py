"""Maps each key to one of 16,384 hash slots."""

from binascii import crc32
from typing import Final

SLOTS: Final = 16_384
"""Fine-grained enough to balance with (512 slots each for 32 members), yet small enough for a single lookup list
(see `agent.fleet.placement`).
"""


def slot_of(key: bytes) -> int:
    """The slot of a key: the low bits of its CRC-32."""
    return crc32(key) & 16_383
