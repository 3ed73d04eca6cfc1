"""Measures JSON for a token estimate, without counting base64 media as text."""

import string
from typing import Final

BYTES_PER_TOKEN: Final = 4
MEDIA_BYTES: Final = 4096
"""What an image or file counts for. Its encoded size says little about its tokens."""
SLICE_BYTES: Final = 262_144
_BASE64: Final = (string.ascii_letters + string.digits + "+/=-_\\").encode()
_CLASSES: Final = bytes(ord("b") if byte in _BASE64 else ord(" ") for byte in range(256))
_LONG_RUN: Final = b"b" * 1024
"""No language has words this long."""


def escape_overhead(data: bytes) -> int:
    """About how many bytes JSON's escapes of non-Latin text add to its UTF-8. Python's `json` writes them by default."""
    escapes = data.count(b"\\u")
    if escapes == 0:
        return 0
    alphabetic = data.count(b"\\u0")  # mostly two bytes in UTF-8, and the others three
    latin = data.count(b"\\u00")  # may be the punctuation of base64, which is not counted as text
    return 4 * (alphabetic - latin) + 3 * (escapes - alphabetic)


class TextSize:
    """Counts a body's bytes as they pass. A long run of base64 counts for at most `MEDIA_BYTES`."""

    def __init__(self) -> None:
        self._size = 0
        self.escape_overhead = 0
        """Included in `size`."""
        self._escape = b""
        """The end of the last piece, if it may be an unfinished escape."""
        self._run = 0
        """The length of the run that the last piece ended in."""

    @property
    def size(self) -> int:
        return self._size + len(self._escape)

    def feed(self, data: bytes | memoryview) -> None:
        for at in range(0, len(data), SLICE_BYTES):
            piece = self._escape + data[at : at + SLICE_BYTES]
            backslash = piece.rfind(b"\\", -3)
            end = backslash if backslash >= 0 else len(piece)
            self._escape = piece[end:]
            self._feed_slice(piece[:end])

    def _feed_slice(self, data: bytes) -> None:
        if b"\\u" in data:  # some encoders escape base64's punctuation; any higher code point is text
            self.escape_overhead += escape_overhead(data)
            data = data.replace(b"\\u00", b"____").replace(b"\\u", b"  ")
        classes = data.translate(_CLASSES)
        at = 0
        while True:
            end = classes.find(b" ", at)
            self._extend_run((end if end >= 0 else len(classes)) - at)
            if end < 0:
                return
            self._run = 0
            at = classes.find(_LONG_RUN, end)
            if at < 0:
                at = classes.rfind(b" ") + 1  # the last word may continue in the next piece
            self._size += at - end

    def _extend_run(self, length: int) -> None:
        self._size += min(length, max(MEDIA_BYTES - self._run, 0))
        self._run += length


def text_size(data: bytes | memoryview) -> int:
    counter = TextSize()
    counter.feed(data)
    return counter.size
