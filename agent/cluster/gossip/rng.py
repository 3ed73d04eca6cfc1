"""The interface of the injected random generator; `random.Random` implements it."""

from collections.abc import Sequence
from typing import Protocol


class Rng(Protocol):
    """A source of randomness. The simulator seeds it so that runs are reproducible."""

    def random(self) -> float: ...


def pick(rng: Rng, candidates: Sequence[str], count: int) -> list[str]:
    """Return up to `count` distinct random items."""
    if count >= len(candidates):
        return list(candidates)
    chosen: dict[str, None] = {}
    while len(chosen) < count:
        chosen[candidates[int(rng.random() * len(candidates))]] = None
    return list(chosen)
