"""Decides which stored texts may repeat one that the user forgets or corrects.

Recall cannot do this: it returns only the best few passages of one story's selected branches. So every text is compared, with the
search's own terms, which need no knowledge of the language. A text that is offered in vain costs the user a glance, while one that is
missed stays in the prompt.
"""

from collections import Counter
from typing import Final

from agent.documents.search.words import Word, analyze, names_in, plain_words, query_words

WORDS_MAX: Final = 256
SHORT_WORDS: Final = 16
"""One rare word shows a repetition of a text up to this length. A longer one shares some with almost any other."""
RARE_HOLDERS: Final = 5
RARE_SHARE: Final = 0.02
"""A word is rare if at most that many of the compared texts have it, or at most this share of them."""


def _stems(words: list[Word]) -> set[int]:
    return {stem for word in words for stem in word.stems}


def _name_roots(text: str) -> set[int]:
    return {word.root for word in plain_words(" ".join(names_in(text)))}


def _folded(text: str) -> str:
    return " ".join(text.casefold().split())


class RepetitionFinder[T]:
    """Call `compare` with each stored text, and then `found`. Words that the `replacement` has too are still true, and do not count."""

    def __init__(self, text: str, replacement: str = "") -> None:
        kept = _stems(plain_words(replacement))
        self._words = [word for word in query_words(text, WORDS_MAX) if word.stems[0] not in kept]
        self._whole = "" if replacement else _folded(text).rstrip(".!?。")
        self._names = _name_roots(text)
        self._letters = _stems(plain_words(" ".join(text)))
        """Scripts without spaces have a term for each character, which alone means little."""
        self._compared = 0
        self._holders: Counter[Word] = Counter()
        self._candidates: list[tuple[T, list[Word], bool]] = []
        """Each with its shared words, and whether it counts however common those are."""

    def compare(self, item: T, text: str) -> None:
        self._compared += 1
        words = analyze(text).words
        stems, roots = _stems(words), {word.root for word in words}
        names = self._names | _name_roots(text)
        # A name is inflected in ways that no stemmer knows, so its start is enough.
        named = [word for word in self._words if word.root in names and word.root in roots]
        shared = [word for word in self._words if word in named or not stems.isdisjoint(word.stems)]
        self._holders.update(shared)
        has_most = 2 * len(shared) > len(self._words)
        is_certain = bool(named) or has_most or (" " in self._whole and self._whole in _folded(text))
        if shared or is_certain:
            self._candidates.append((item, shared, is_certain))

    def found(self) -> list[T]:
        """Those with the most shared words first."""
        holders_max = max(RARE_HOLDERS, RARE_SHARE * self._compared)
        rare = {word for word, holders in self._holders.items() if holders <= holders_max and word.stems[0] not in self._letters}
        length = sum(word.stems[0] not in self._letters for word in self._words)
        needed = 1 if length <= SHORT_WORDS else 2
        ranked = sorted(self._candidates, key=lambda candidate: -len(candidate[1]))
        return [item for item, shared, is_certain in ranked if is_certain or len(rare.intersection(shared)) >= needed]
