"""The zstd frames that agents store and exchange."""

import random
import tracemalloc
from compression import zstd

import pytest

from agent.cache.objects.codec import Zstd

TEXT = b"text " * 1000
EARLIER_FRAME = bytes.fromhex("28b52ffd6088126d000028746578742001008083be6801")
"""TEXT as releases up to 0.9.0 compressed it, with the zstandard package."""


def test_frame_of_an_earlier_release_opens():
    assert Zstd(len(TEXT)).decompress(EARLIER_FRAME) == TEXT


def test_every_frame_declares_its_size():
    codec = Zstd(1 << 22)
    for value in (TEXT, b"", random.Random(1).randbytes(1 << 22), TEXT):
        frame = codec.compress(value)
        assert zstd.get_frame_info(frame).decompressed_size == len(value)
        assert codec.decompress(frame) == value


@pytest.mark.parametrize(
    "frame",
    [b"", EARLIER_FRAME[:-1], zstd.compress(TEXT + b"!"), zstd.compress(TEXT, options={zstd.CompressionParameter.content_size_flag: 0})],
    ids=["empty", "truncated", "too large", "undeclared"],
)
def test_invalid_frame_is_refused(frame):
    with pytest.raises(ValueError, match=r"(?i)frame"):
        Zstd(len(TEXT)).decompress(frame)


def test_further_frames_are_not_decompressed():
    assert Zstd(len(TEXT)).decompress(EARLIER_FRAME + zstd.compress(bytes(1 << 24))) == TEXT


def test_false_size_is_refused_without_decompressing_the_rest():
    frame = zstd.compress(bytes(1 << 26))
    forged = frame.replace((1 << 26).to_bytes(4, "little"), (1000).to_bytes(4, "little"), 1)
    assert zstd.get_frame_info(forged).decompressed_size == 1000
    tracemalloc.start()
    try:
        with pytest.raises(ValueError, match=r"(?i)zstd|zstandard"):
            Zstd(len(TEXT)).decompress(forged)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 1 << 20
