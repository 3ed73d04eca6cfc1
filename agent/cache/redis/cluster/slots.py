"""Maps keys to hash slots and formats slot ranges (Redis Cluster specification, "Key distribution model")."""

from binascii import crc_hqx
from collections.abc import Iterable
from typing import Final

SLOTS: Final = 16_384


def key_slot(key: bytes) -> int:
    """The slot of a key: CRC16 (XMODEM) of its hash tag, or of the whole key where it has none."""
    begin = key.find(b"{")
    if begin >= 0:
        end = key.find(b"}", begin + 1)
        if end > begin + 1:
            key = key[begin + 1 : end]
    return crc_hqx(key, 0) % SLOTS


def ranges(slots: Iterable[int]) -> list[tuple[int, int]]:
    """Contiguous inclusive ranges, ascending."""
    found: list[tuple[int, int]] = []
    for slot in sorted(slots):
        if found and found[-1][1] == slot - 1:
            found[-1] = (found[-1][0], slot)
        else:
            found.append((slot, slot))
    return found


def text(slots: Iterable[int], runs_max: int = 4) -> str:
    """Such as ``0-5460, 7, 9-12 and 3 more ranges``."""
    runs = ranges(slots)
    shown = ", ".join(str(first) if first == last else f"{first}-{last}" for first, last in runs[:runs_max])
    return shown + (f" and {len(runs) - runs_max} more ranges" if len(runs) > runs_max else "")
