"""The interface of the injected random generator; `random.Random` implements it."""

from collections.abc import Sequence
from typing import Protocol


class Rng(Protocol):
    """Where choices come from: seeded in the simulator, so that a run can be replayed."""

    def random(self) -> float: ...


def pick(rng: Rng, among: Sequence[str], count: int) -> list[str]:
    """Up to `count` different ones at random."""
    if count >= len(among):
        return list(among)
    chosen: dict[str, None] = {}
    while len(chosen) < count:
        chosen[among[int(rng.random() * len(among))]] = None
    return list(chosen)
