"""Each partition's progress, as it is stored."""

from collections.abc import Sequence

from msgspec import Struct

from agent.documents.replication.core.clock import CausalClock
from agent.documents.replication.core.marks import ChangeMarks
from agent.documents.replication.core.messages import SnapshotEnd
from agent.documents.replication.core.partitions import qualify

Clocks = dict[str, CausalClock]
"""By collection."""


class StagedSnapshot(Struct, frozen=True, array_like=True):
    """A complete snapshot that waits for the positions in `end.after`."""

    end: SnapshotEnd
    chunks: list[int]
    log_position: int
    before: Clocks
    """What the partition had received without it."""
    stored: float
    is_installing: bool = False
    """Some documents have been merged already. `chunks` has the rest."""
    began_at: int = 0
    """The partition's revision before that. 0 if it was not recorded."""


class Cut(Struct, frozen=True):
    """The state from which a snapshot is read."""

    clocks: Clocks
    number: int = 0
    """Of the partition's position."""


class IndexState(Struct, frozen=True, array_like=True):
    """How far a collection's documents have been indexed."""

    signature: str
    """Identifies the definition of the indexes."""
    revision: int | None = 0
    """None once all have, and every write maintains the indexes."""


class Position(Struct, frozen=True, array_like=True):
    """A partition's state after one commit. Field order is the storage format."""

    number: int = 1
    """Rises with every commit. A commit names the number that it replaces, which fences a former owner."""
    owner: str = ""
    """The ID of the owner's lease."""
    server: int = 0
    revision: int = 0
    log_end: int = 0
    applied: Clocks = {}
    ahead: Clocks = {}
    """The received clocks that differ from the applied ones."""
    inbox_start: int = 0
    """The log position of the first change that has not been applied, or 0."""
    snapshots: list[StagedSnapshot] = []
    erasures: dict[str, int] = {}
    """The erasure records that no waiting change precedes."""
    unscrubbed: list[str] = []
    """The subjects of the other erasure records."""
    indexes: dict[str, IndexState] = {}
    """By collection."""
    merged_at: float = 0.0
    """The wall time at which a snapshot was last installed."""
    collected: dict[str, int] = {}
    """By collection, the highest revision of a deletion whose tombstone has been removed."""
    marks: ChangeMarks | None = None
    """None after a commit of an earlier release, which may have changed anything."""

    def received(self) -> Clocks:
        return {**self.applied, **self.ahead} if self.ahead else self.applied


def combine(partitions: Sequence[Clocks]) -> Clocks:
    """The whole replica's clocks, with qualified origins."""
    combined: Clocks = {}
    for partition, clocks in enumerate(partitions):
        for collection, clock in clocks.items():
            whole = combined.get(collection) or combined.setdefault(collection, CausalClock({}, {}))
            whole.seen.update(qualify(clock.seen, partition))
            whole.heads.update(qualify(clock.heads, partition))
    return combined
