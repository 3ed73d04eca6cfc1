"""Estimates how often a key was seen lately, in a fixed amount of memory."""

from typing import Final

COUNT_MAX: Final = 15
SAMPLE_FACTOR: Final = 10
HALVED: Final = bytes([count >> 1 for count in range(256)])


class Sketch:
    """A four-row count-min sketch. All counts are halved after ten times its width in additions."""

    def __init__(self, width: int) -> None:
        size = 64
        while size < width:
            size *= 2
        self._mask = size - 1
        self._rows = [bytearray(size) for _ in range(4)]
        self._additions = 0
        self._sample = SAMPLE_FACTOR * size

    def add(self, ident: int) -> None:
        h = ident ^ (ident >> 29)
        mask = self._mask
        for row in range(4):
            counts = self._rows[row]
            index = (h >> (row * 13)) & mask
            if counts[index] < COUNT_MAX:
                counts[index] += 1
        self._additions += 1
        if self._additions >= self._sample:
            self._additions //= 2
            for row in range(4):
                self._rows[row] = self._rows[row].translate(HALVED)

    def estimate(self, ident: int) -> int:
        h = ident ^ (ident >> 29)
        mask = self._mask
        minimum = COUNT_MAX
        for row in range(4):
            count = self._rows[row][(h >> (row * 13)) & mask]
            if count < minimum:
                minimum = count
        return minimum
