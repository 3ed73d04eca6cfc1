"""Finds a time before which every change is stable: all replicas have it, and we have whatever they wrote without knowing it.

That takes two rounds of reports, and no synchronized clocks. In the first, each replica tells how far it is behind all others. In the
second, we receive everything that it had written by then.
"""

from collections.abc import Sequence
from typing import NamedTuple

from agent.documents.replication.core.roster import KnownReplica


class Candidate(NamedTuple):
    received_before: float
    """Every replica had all changes from before this time..."""
    learned_at: float
    """...when we read their reports."""


class Stability:
    """All times are on this replica's clock."""

    def __init__(self) -> None:
        self.stable_before = 0.0
        self._candidate: Candidate | None = None

    def advance(self, others: Sequence[KnownReplica], synced_before: float, now: float) -> None:
        """`synced_before`: we hold every change that the others acknowledged before then."""
        candidate = self._candidate
        if candidate is not None and synced_before >= candidate.learned_at:
            self.stable_before = max(self.stable_before, candidate.received_before)
            self._candidate = None
        if self._candidate is None:
            names = {known.progress.replica for known in others}
            self._candidate = Candidate(min((_received_before(known, names) for known in others), default=now), now)


def _received_before(known: KnownReplica, replicas: set[str]) -> float:
    """Its report was written after the beat that it echoes. While a replica reports no lag, nothing becomes stable."""
    progress = known.progress
    knows_all = replicas - {progress.replica} <= progress.echoes.keys()
    if progress.behind_s is None or not knows_all:
        return 0.0
    return known.synced_at - progress.behind_s
