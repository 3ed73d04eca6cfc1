"""The other replicas, and how far this one may be behind each.

Staleness needs no synchronized clocks. If a peer echoes our beat from time T and we hold its heads, then we hold every write that it
acknowledged before T, by our own clock.
"""

from collections.abc import Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.core.clocks.vector import descends
from agent.core.replication.clock import EMPTY, CausalClock
from agent.core.replication.messages import Progress

REACHABLE_S: Final = 3.0


class KnownReplica(Struct, frozen=True, array_like=True):
    progress: Progress
    known_since: float
    heard_at: float
    synced_at: float = 0.0
    """We hold all its writes from before this time, except in the collections in `behind`. Zero if unknown."""
    behind: dict[str, float] = {}

    def label(self) -> str:
        return f"{self.progress.region}/{self.progress.name}"

    def synced(self, collection: str) -> float:
        return self.behind.get(collection, self.synced_at)


class Roster:
    def __init__(self, replicas: dict[str, KnownReplica]) -> None:
        self.replicas = replicas

    def active(self) -> list[KnownReplica]:
        return [known for known in self.replicas.values() if not known.progress.retired]

    def observe(self, progress: Progress, own_id: str, term: int, clocks: Mapping[str, CausalClock], now: float) -> None:
        old = self.replicas.get(progress.replica)
        if progress.replica == own_id or (old is None and progress.retired):
            return
        if old is not None and (progress.beat, progress.retired) <= (old.progress.beat, old.progress.retired):
            return
        known = replace(old, progress=progress, heard_at=now) if old else KnownReplica(progress, now, now)
        echo_term, echo_time = progress.echoes.get(own_id, (0, 0.0))
        if echo_term == term:
            missing = [name for name, heads in progress.heads.items() if not descends(clocks.get(name, EMPTY).seen, heads)]
            known = replace(known, synced_at=echo_time, behind={name: known.synced(name) for name in missing})
        self.replicas[progress.replica] = known

    def retire(self, replica: str, now: float) -> None:
        """Stop waiting for a replica. Its next heartbeat, if it sends one, reverses this."""
        if known := self.replicas.get(replica):
            self.replicas[replica] = replace(known, progress=replace(known.progress, retired=True), heard_at=now)

    def expire(self, name: str, region: str, retire_after: float, now: float) -> None:
        """Retire our predecessors, and silent replicas of our own region. Silence from another region may be a partition."""
        for replica, known in list(self.replicas.items()):
            overdue = now - known.heard_at > retire_after
            if known.progress.retired:
                if overdue:
                    del self.replicas[replica]
            elif known.progress.region == region and (overdue or known.progress.name == name):
                self.retire(replica, now)
