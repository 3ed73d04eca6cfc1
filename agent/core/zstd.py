"""Decompresses zstd frames that come from another process, within a size limit."""

from compression.zstd import ZstdDecompressor, ZstdError, get_frame_info


def decompress(data: bytes, bytes_max: int) -> bytes:
    """Return the content of the first frame. Raises ValueError unless it is valid and declares a size within the limit."""
    decompressor = ZstdDecompressor()
    try:
        size = get_frame_info(data).decompressed_size
        if size is None or size > bytes_max:
            raise ValueError(f"the zstd frame is too large: it must declare a size of at most {bytes_max} bytes")
        content = decompressor.decompress(data, max_length=size + 1)  # the declared size may be false
    except ZstdError as error:
        raise ValueError(str(error)) from None
    if not decompressor.eof or len(content) != size:
        raise ValueError("the zstd frame does not have its declared size")
    return content
