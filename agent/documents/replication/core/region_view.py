"""What follows from all partitions' positions for causality across partitions.

A change is applied once the replica has durably received everything that the change's origin had received. Its causes are then in their
partitions' inboxes, ready to be applied before their documents are next served.
"""

from collections.abc import Mapping
from typing import Final

from agent.core.clocks.vector import descends
from agent.documents.replication.core.clock import CausalClock
from agent.documents.replication.core.partitions import PARTITIONS, qualify
from agent.documents.replication.core.positions import Clocks, Position

_NOTHING: Final[dict[str, int]] = {}


class RegionView:
    """The latest known position of every partition."""

    def __init__(self) -> None:
        self.positions = [Position(0)] * PARTITIONS
        self.available: list[Clocks] = [{}] * PARTITIONS
        """What each partition has received, except from the first snapshot that cannot be installed yet."""
        self.ready_snapshots = [0] * PARTITIONS
        self.seen: dict[str, dict[str, int]] = {}
        """`available` as one qualified vector per collection."""
        self.changes = 0
        self.reassignments = 0
        """Rises when a partition gets another owner or server."""
        self._has_snapshots = False
        self._heads: dict[str, dict[int, tuple[int, dict[str, int]]]] = {}
        """By collection and partition, in the order of the values that `changes` had when they last advanced."""

    def update(self, positions: Mapping[int, Position]) -> None:
        for partition, position in positions.items():
            earlier = self.positions[partition]
            if position.owner != earlier.owner or position.server != earlier.server:
                self.reassignments += 1
            self.positions[partition] = position
        if self._has_snapshots or any(position.snapshots for position in positions.values()):
            self._resolve_snapshots()
        else:
            for partition, position in positions.items():
                self._advance(partition, position.received())

    def assume_received(self, partition: int, clocks: Clocks) -> None:
        """Count changes that will be committed together with whatever is applied because of them."""
        if not self._has_snapshots:
            self._advance(partition, dict(clocks))

    def _advance(self, partition: int, clocks: Clocks) -> None:
        earlier, self.available[partition] = self.available[partition], clocks
        for collection, clock in clocks.items():
            if clock != earlier.get(collection):
                self.seen.setdefault(collection, {}).update(qualify(clock.seen, partition))
                self.changes += 1
                heads = self._heads.setdefault(collection, {})
                heads.pop(partition, None)
                heads[partition] = self.changes, qualify(clock.heads, partition)

    def _resolve_snapshots(self) -> None:
        """Snapshots may need each other. Assume that all are ready, and exclude those with unmet needs until none is left."""
        ready = self.ready_snapshots = [len(position.snapshots) for position in self.positions]
        self._has_snapshots = any(ready)
        while True:
            self.available, self.seen, self._heads = [{}] * PARTITIONS, {}, {}
            for partition, position in enumerate(self.positions):
                waiting = position.snapshots[ready[partition] :]
                clocks = position.received() if not waiting else _joined(waiting[0].before, position.applied)
                self._advance(partition, clocks)
            blocked = [
                (partition, index)
                for partition, position in enumerate(self.positions)
                for index, staged in enumerate(position.snapshots[: ready[partition]])
                if not all(self.has_received(collection, after) for collection, after in staged.end.after.items())
            ]
            if not blocked:
                return
            for partition, index in blocked:
                ready[partition] = min(ready[partition], index)

    def combined(self) -> Clocks:
        """Return `available` as the whole replica's clocks, without copying the vectors. The next update changes them."""
        return {collection: CausalClock(seen, self.heads(collection)) for collection, seen in self.seen.items()}

    def has_received(self, collection: str, version: Mapping[str, int]) -> bool:
        return descends(self.seen.get(collection, _NOTHING), version)

    def heads(self, collection: str, after: int = 0) -> dict[str, int]:
        """The qualified heads of the partitions that have advanced since `changes` was `after`."""
        heads: dict[str, int] = {}
        for number, qualified in reversed(self._heads.get(collection, {}).values()):
            if number <= after:
                break
            heads.update(qualified)
        return heads


def _joined(one: Clocks, other: Clocks) -> Clocks:
    return {**one, **{name: clock.join(one[name]) if name in one else clock for name, clock in other.items()}}
