"""Measures the text that a stream has generated, however its events divide or repeat it."""

import math
import re
from typing import Final

from msgspec import Struct

from agent.proxy.inference.core.content_size import TEXT_KEYS, strings_of, text_bytes
from agent.proxy.inference.core.text_size import BYTES_PER_TOKEN

GROWTH_STEPS: Final = 3
"""Events hold the whole text so far once this many in a row have extended the one before."""
COMPARED_BYTES: Final = 1024
OPENING_BYTES: Final = 32
_TEXT: Final = re.compile(rb'"(?:' + TEXT_KEYS + rb')": ?"((?:[^"\\]++|\\.)++)')
_FIRST_CHOICE: Final = b"0"
_CHOICE: Final = re.compile(rb'"index": ?(\d\d?)')


class _Piece(Struct, gc=False):
    start: bytes
    size: int
    growth_steps: int


class GeneratedText:
    def __init__(self) -> None:
        self._size = 0
        self._pieces = 0
        self._opening = b""
        self._latest: dict[bytes, _Piece] = {}
        """By choice, because a stream interleaves them."""

    @property
    def tokens(self) -> int:
        return math.ceil(self._size / BYTES_PER_TOKEN)

    def read(self, event: bytes, cut_bytes: int = 0) -> bool:
        """Count an event's JSON, of which `cut_bytes` are missing. Returns whether it holds any text."""
        if b'.done"' in event or b'audio.delta"' in event:  # the finished text again, or no text
            return False
        texts = _TEXT.findall(event) or strings_of(event).texts
        if not texts:
            return False
        text = texts[0] if len(texts) == 1 else b"".join(dict.fromkeys(texts))  # reasoning may have two keys
        size = text_bytes(text)
        if cut_bytes and event.rstrip(b"\\").endswith(texts[-1].rstrip(b"\\")):
            size += cut_bytes * size // len(text)
        choice = _CHOICE.search(event)
        self._add(choice[1] if choice else _FIRST_CHOICE, text, size)
        return True

    def read_texts(self, strings: list[bytes]) -> None:
        """Count the JSON strings of consecutive events of the first choice."""
        for string in strings:
            if text := string[1:-1]:
                self._add(_FIRST_CHOICE, text, len(text) if text.find(b"\\") < 0 else text_bytes(text))

    def _add(self, choice: bytes, text: bytes, size: int) -> None:
        self._size += self._new_bytes(choice, text, size)
        self._pieces += 1
        if len(self._opening) < OPENING_BYTES:
            self._opening += text[:OPENING_BYTES]

    def _new_bytes(self, choice: bytes, text: bytes, size: int) -> int:
        before = self._latest.get(choice)
        steps = 0
        if before is not None and text.startswith(before.start):
            steps = before.growth_steps + 1 if size > before.size else max(before.growth_steps - 1, 0)
        self._latest[choice] = _Piece(text[:COMPARED_BYTES], size, steps)
        if before is not None and steps >= GROWTH_STEPS:
            return size - before.size
        is_summary = size >= self._size and self._pieces > GROWTH_STEPS and text.startswith(self._opening)
        return size - self._size if is_summary else size
