"""Compresses values for the tiers with zstd, which is imported on first use."""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from zstandard import ZstdCompressor, ZstdDecompressor

LEVEL: Final = 3
"""zstd's default: at least 300 MB/s. Levels that are twice as slow barely improve the ratio on text."""


class Zstd:
    def __init__(self, bytes_max: int) -> None:
        self._max = bytes_max
        """Maximum decompressed size. Frames that declare more are rejected."""
        self._compressor: ZstdCompressor | None = None
        self._decompressor: ZstdDecompressor | None = None

    def compress(self, data: bytes) -> bytes:
        if self._compressor is None:
            import zstandard

            self._compressor = zstandard.ZstdCompressor(level=LEVEL)
        compressed: bytes = self._compressor.compress(data)
        return compressed

    def decompress(self, data: bytes) -> bytes:
        """Raises ValueError if the data is not valid zstd or exceeds the size limit."""
        import zstandard

        if self._decompressor is None:
            self._decompressor = zstandard.ZstdDecompressor()
        try:
            size = zstandard.frame_content_size(data)
            if not 0 <= size <= self._max:
                raise ValueError(f"the value declares a size of {size} bytes")
            found: bytes = self._decompressor.decompress(data)
        except zstandard.ZstdError as error:
            raise ValueError(str(error)) from None
        return found
