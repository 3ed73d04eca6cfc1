"""Matches service and metric names that related files spell differently."""

from collections.abc import Mapping


def _folded(name: str) -> str:
    return name.casefold().rstrip(".")


class Spelling:
    """Known names stay distinct. Any other becomes the most frequent known one that differs only in case or a final period."""

    def __init__(self, counts: Mapping[str, int]) -> None:
        self._known = counts
        self._by_folded = {_folded(name): name for name in sorted(counts, key=counts.__getitem__)}
        self.corrected: dict[str, str] = {}

    def of(self, name: str) -> str:
        if name in self._known or _folded(name) not in self._by_folded:
            return name
        return self.corrected.setdefault(name, self._by_folded[_folded(name)])
