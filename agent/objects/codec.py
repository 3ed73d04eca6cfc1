"""Compresses values for the tiers with zstd, which is imported on first use."""

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from zstandard import ZstdCompressor, ZstdDecompressor

LEVEL: Final = 3
"""zstd's own default: 300 MB/s and more, at ratios that levels twice as slow hardly better on text."""


class Zstd:
    def __init__(self, bytes_max: int) -> None:
        self._max = bytes_max
        """Of a value; octets that claim to be more are not opened."""
        self._compressor: ZstdCompressor | None = None
        self._decompressor: ZstdDecompressor | None = None

    def compress(self, data: bytes) -> bytes:
        if self._compressor is None:
            import zstandard

            self._compressor = zstandard.ZstdCompressor(level=LEVEL)
        made: bytes = self._compressor.compress(data)
        return made

    def decompress(self, data: bytes) -> bytes:
        """Raises ValueError where they are not zstd's, or more than a value may be."""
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
