"""Learns which objects about one subject, such as `profile:u9` and `cart:u9`, are read together.

A key's *kind* is the key with a placeholder for the subject. Patterns between kinds apply to new subjects, unlike a Markov chain over
whole keys.
"""

import re
from collections import OrderedDict
from typing import Final

from agent.cache.prefetch.markov import HALVE_AT, SEEN_MIN, Prediction, evict_oldest

MARK: Final = b"\x01"
"""The placeholder for the subject."""
WINDOW: Final = 8
"""A read follows another if it occurs within this many reads of the same subject."""
FOLLOWERS: Final = 16
"""Maximum followers tracked per kind."""
SUBJECT: Final = r"[0-9a-fA-F]{8}(?:-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12}|[0-9A-Za-z]*[0-9][0-9A-Za-z]*"
"""A UUID, or letters and digits with a digit among them."""


class Subjects:
    """Extracts a key's subject with `pattern`, using its first group if it has one. The longest match wins, then the last."""

    def __init__(self, pattern: str = SUBJECT) -> None:
        self._pattern = re.compile(pattern.encode())

    def of(self, key: bytes) -> bytes:
        """Return the key's subject, or empty bytes if it has none."""
        best = b""
        for found in self._pattern.finditer(key):
            text = found.group(1) if self._pattern.groups else found.group()
            if text is not None and len(text) >= len(best):
                best = text
        return best


class _Kind:
    __slots__ = ("followers", "seen")

    def __init__(self) -> None:
        self.seen = 0
        self.followers: dict[bytes, int] = {}


class Cooccurrence:
    """An alternative to `Markov` that predicts reads within the subject's next WINDOW reads."""

    def __init__(self) -> None:
        self._kinds: OrderedDict[bytes, _Kind] = OrderedDict()
        """In LRU order, most recent last."""

    def __len__(self) -> int:
        return len(self._kinds)

    def evict(self) -> None:
        evict_oldest(self._kinds)

    def learn(self, trail: tuple[bytes, ...], key: bytes) -> None:
        """Record that this kind followed those in `trail`, which is ordered oldest first."""
        own = self._kinds.pop(key, None)
        if own is None:
            own = _Kind()
        self._kinds[key] = own
        own.seen += 1
        if own.seen >= HALVE_AT:
            own.seen //= 2
            own.followers = {each: count // 2 for each, count in own.followers.items() if count > 1}
        met: set[bytes] = set()
        for earlier in reversed(trail):
            if earlier == key:
                break  # earlier kinds were already counted for the previous occurrence
            known = self._kinds.get(earlier)
            if known is not None and earlier not in met:
                met.add(earlier)
                _follow(known.followers, key)

    def guess(self, trail: tuple[bytes, ...], limit: int = FOLLOWERS) -> list[Prediction]:
        """Predict the kinds that follow the last one in `trail`, most likely first."""
        known = self._kinds.get(trail[-1])
        if known is None or known.seen < SEEN_MIN:
            return []
        found = [Prediction(key, min(count / (known.seen + 1), 1.0), 1, known.seen) for key, count in known.followers.items()]
        return sorted(found, key=lambda guess: (-guess.probability, guess.key))[:limit]


def _follow(followers: dict[bytes, int], key: bytes) -> None:
    count = followers.get(key)
    if count is not None:
        followers[key] = count + 1
    elif len(followers) < FOLLOWERS:
        followers[key] = 1
    else:
        least = min(followers, key=followers.__getitem__)
        followers[key] = followers.pop(least) + 1
