"""Counters of the global group."""

from typing import Final

from agent.core.histogram import Histogram

BOUNDS_S: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)


class GlobalStats:
    def __init__(self) -> None:
        self.commit_s = Histogram(BOUNDS_S)
        """From the proposal here to the outcome."""
        self.proposed = 0
        self.refused: dict[str, int] = {}
        self.elections = 0
        """Times that this agent had its region stand for election."""
        self.acted = 0
        """Times that this agent began to act for its region."""
        self.kept = 0
        """Commands to the region's own group that keep what the global core wants durable."""
        self.kept_again = 0
        self.relayed = 0
        """Others' commands that were handed on."""
        self.handed_on = 0
        """Messages of the global protocol that came to an agent which does not act, and went on to the one that does."""
        self.undecodable = 0
        self.lost = 0
        """Messages of the global protocol for nobody."""

    def refuse(self, reason: str) -> None:
        self.refused[reason] = self.refused.get(reason, 0) + 1
