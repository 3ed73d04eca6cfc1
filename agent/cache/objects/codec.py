"""Compresses values for the tiers with zstd."""

from compression.zstd import ZstdCompressor
from typing import Final

from agent.core import zstd

LEVEL: Final = 3
"""zstd's default: at least 300 MB/s. Levels that are twice as slow barely improve the ratio on text."""


class Zstd:
    def __init__(self, bytes_max: int) -> None:
        self._max = bytes_max
        """Maximum decompressed size. Frames that declare more are rejected."""
        self._compressor = ZstdCompressor(LEVEL)

    def compress(self, data: bytes) -> bytes:
        """Return one frame, which declares its size."""
        return self._compressor.compress(data, ZstdCompressor.FLUSH_FRAME)

    def decompress(self, data: bytes) -> bytes:
        """Raises ValueError if the data is not valid zstd or exceeds the size limit."""
        return zstd.decompress(data, self._max)
