"""A Bloom filter of hot keys (Bloom 1970), with double hashing (Kirsch, Mitzenmacher 2008).

10 bits per key and 7 hashes give 0.82% false positives, (1 − e^(−7/10))^7. 1,024 keys take 1,280 bytes. A xor filter would give 0.39%
at 9.84 bits, but its construction can fail, which is not worth about 256 bytes.
"""

from hashlib import blake2b
from typing import Final

from agent.cluster.gossip.facts import HotKeys

BITS_PER_KEY: Final = 10
HASHES: Final = 7
KEYS_MAX: Final = 1_024
BITS_MIN: Final = 64


def _hash_pair(key: bytes) -> tuple[int, int]:
    digest = blake2b(key, digest_size=16).digest()
    return int.from_bytes(digest[:8], "big"), int.from_bytes(digest[8:], "big") | 1


class Builder:
    """Builds a filter sized for at most `keys` keys."""

    def __init__(self, keys: int) -> None:
        self._size = max((min(keys, KEYS_MAX) * BITS_PER_KEY + 7) // 8 * 8, BITS_MIN)
        self._bits = bytearray(self._size // 8)
        self._count = 0

    def add(self, key: bytes) -> None:
        first, second = _hash_pair(key)
        for number in range(HASHES):
            bit = (first + number * second) % self._size
            self._bits[bit >> 3] |= 1 << (bit & 7)
        self._count += 1

    @property
    def value(self) -> HotKeys:
        """The current filter."""
        return HotKeys(bytes(self._bits), HASHES, self._count)


def may_hold(hot: HotKeys, key: bytes) -> bool:
    """Whether the key may be in the filter. The false positive rate is 0.82%."""
    size = len(hot.bits) * 8
    if size == 0:
        return False
    first, second = _hash_pair(key)
    for number in range(hot.hashes):
        bit = (first + number * second) % size
        if not hot.bits[bit >> 3] & (1 << (bit & 7)):
            return False
    return True
