"""Conflict detection: commands that share a key conflict, unless both belong to the same commutative class.

A key is encoded as its CRC-32 plus 8 bits for the class (0: none). A CRC collision causes only a false conflict.
"""

from collections.abc import Iterable
from typing import Final
from zlib import crc32

Keys = tuple[int, ...]
KIND_BITS: Final = 8
KIND_MASK: Final = (1 << KIND_BITS) - 1
KEYS_MAX: Final = 64
"""Commands with more keys than this use the ordered path."""
KEY_MAX: Final = 1 << (32 + KIND_BITS)


def keys_of(footprint: Iterable[bytes], kind: int = 0) -> Keys:
    """Encode a footprint. Commands with the same nonzero `kind` (1 to 255) commute on shared keys."""
    return tuple(sorted({crc32(key) << KIND_BITS | kind for key in footprint}))


def needed(voters: int) -> int:
    """Return the fast quorum size, including the leader.

    It guarantees that more than half of any majority holds the command. With n = 2f + 1 this is the paper's f + ceil(f/2) + 1: 3 of 3, 4 of
    5, 6 of 7.
    """
    majority = voters // 2 + 1
    return voters - (majority - 1) // 2


def witnessed(voters: int, responders: int) -> int:
    """Return how many of any `responders` voters must hold a decided command: the paper's ceil(f/2) + 1 of f + 1."""
    return max(needed(voters) + responders - voters, 1)


class Pending:
    """Keys of uncommitted entries. Entries up to index `barrier` conflict with everything."""

    def __init__(self, barrier: int) -> None:
        self.barrier = barrier
        self._last: dict[int, tuple[int, int]] = {}
        self._bound = 1024

    def add(self, keys: Keys | None, index: int, commit: int) -> None:
        if keys is None:
            self.barrier = index
            return
        last = self._last
        for key in keys:
            kind = key & KIND_MASK
            before = last.get(key >> KIND_BITS)
            # A key with mixed kinds is treated as non-commutative until all its entries commit.
            mixed = before is not None and before[1] > commit and before[0] != kind
            last[key >> KIND_BITS] = (0 if mixed else kind, index)
        if len(last) > self._bound:
            self._last = {key: entry for key, entry in last.items() if entry[1] > commit}
            self._bound = max(1024, 2 * len(self._last))

    def conflicts(self, keys: Keys, commit: int) -> bool:
        if self.barrier > commit:
            return True
        for key in keys:
            before = self._last.get(key >> KIND_BITS)
            if before is not None and before[1] > commit and not before[0] == key & KIND_MASK != 0:
                return True
        return False
