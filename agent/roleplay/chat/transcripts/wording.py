"""Compares two texts although a client has trimmed, labelled or wrapped one of them."""

import re
from functools import cached_property
from typing import Final
from zlib import crc32

DISTINCTIVE_LETTERS: Final = 24
"""Two unrelated messages rarely share this much text."""
STOCK_LETTERS_MAX: Final = 60
"""A greeting or another phrase that people repeat may be this long."""
SEARCHED_LETTERS_MIN: Final = 8
"""A shorter sentence must equal one of the other text, since "No" is also found in "Nobody"."""
SEARCHES_MAX: Final = 32
"""Per comparison, which keeps its cost linear in the length of the texts."""
LABEL: Final = re.compile(r"([^\n:.!?*\"<>\[\]]{1,40}): ")
"""A speaker's name before their words."""
_TAG: Final = re.compile(r"</?[^\W\d][^<>\n]{0,80}>")
_DIGITS: Final = re.compile(r"\d+")
_SENTENCE_END: Final = re.compile(r"[\n.!?:…。！？：]+")
_NOT_LETTERS: Final = re.compile(r"[\W_]+")
_WORD: Final = re.compile(r"[\u2e80-\u9fff]|[^\W\u2e80-\u9fff]+")
"""Chinese and Japanese have no spaces, so each of their characters counts."""


def letters_of(text: str) -> str:
    return _NOT_LETTERS.sub("", text).casefold()


def lines_of(text: str) -> list[str]:
    """Those that are not blank, without their indentation."""
    return list(filter(None, map(str.strip, text.split("\n"))))


def key_of(*texts: str) -> int:
    """Remembers texts without holding them."""
    return crc32("\0".join(texts).encode())


def line_key(line: str) -> int:
    """An instruction stays the same although the time or a counter in it changes."""
    return key_of(_DIGITS.sub("0", line))


def without_label(text: str) -> str:
    text = _TAG.sub("", text).strip()
    label = LABEL.match(text)
    return text if label is None else text[label.end() :]


class Wording:
    """A text without its speaker's label, markup, punctuation, spacing and case."""

    def __init__(self, text: str) -> None:
        self.text = text

    @cached_property
    def sentences(self) -> list[str]:
        sentences = map(letters_of, _SENTENCE_END.split(without_label(self.text)))
        return list(filter(None, sentences)) or self.text.split()  # the latter for emoji alone

    @cached_property
    def letters(self) -> str:
        return "".join(self.sentences)

    @cached_property
    def words(self) -> set[str]:
        return set(_WORD.findall(without_label(self.text).casefold()))

    @cached_property
    def sentence_set(self) -> set[str]:
        return set(self.sentences)

    def letters_in(self, other: Wording) -> int:
        """The length of those of its sentences that the other text has too."""
        found = 0
        searches = 0
        for sentence in self.sentences:
            if sentence in other.sentence_set:
                found += len(sentence)
            elif len(sentence) >= SEARCHED_LETTERS_MIN and searches < SEARCHES_MAX:
                searches += 1
                found += len(sentence) if sentence in other.letters else 0
        return found

    def is_excerpt_of(self, other: Wording) -> bool:
        return self.letters in other.letters or self.letters_in(other) == len(self.letters)

    def share_of_words_in(self, other: Wording) -> float:
        return len(self.words & other.words) / max(len(self.words), 1)

    def resembles(self, other: Wording) -> bool:
        """Whether each has at least half of its words from the other, as after a correction."""
        return min(self.share_of_words_in(other), other.share_of_words_in(self)) >= 0.5
