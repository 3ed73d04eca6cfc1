"""Delays without a bound, for the messages and storage operations of a simulation."""

from random import Random
from typing import Final

TAIL_SHAPE: Final = 0.5
"""Of a Pareto distribution: one straggler in ten takes a hundred times the shortest delay, and the mean is infinite."""


def straggler_delay_s(random: Random, share: float, shortest_s: float) -> float:
    """Zero, except for this share of the calls. No timeout is long enough for all of those."""
    if not share or random.random() >= share:
        return 0.0
    return shortest_s * random.paretovariate(TAIL_SHAPE)
