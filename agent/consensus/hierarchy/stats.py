"""Counters of the global group."""

from typing import Final

from agent.core.histogram import Histogram

BOUNDS_S: Final = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0)


class GlobalStats:
    def __init__(self) -> None:
        self.commit_s = Histogram(BOUNDS_S)
        """Latency from local submission to outcome."""
        self.refused: dict[str, int] = {}
        self.elections = 0
        """Global elections started by this agent."""
        self.acted = 0
        """Times that this agent became the region's representative."""
        self.kept = 0
        """Regional commands proposed to persist the global core's state."""
        self.kept_again = 0
        self.relayed = 0
        """Commands relayed for other agents."""
        self.relayed_to_representative = 0
        """Global Raft messages relayed to the region's representative."""
        self.undecodable = 0
        self.lost = 0
        """Global Raft messages dropped because no representative was available."""

    def refuse(self, reason: str) -> None:
        self.refused[reason] = self.refused.get(reason, 0) + 1
