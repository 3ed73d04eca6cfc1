"""The initial state of an epoch's core: recovered from disk, inherited from the previous epoch, or empty."""

from collections.abc import Callable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.consensus.modes.core.epoch import BYZANTINE, EpochState, first_term
from agent.consensus.modes.core.epoch_storage import EpochStorage
from agent.consensus.raft.log import RaftLog
from agent.consensus.replica.io import Changed, Replica
from agent.consensus.replica.log import EPOCH, Entry, HardState, Recovered, SnapshotMeta

RESTARTED: Final = 0
SWITCHED: Final = 1
LED: Final = 2
Make = Callable[[EpochState, Recovered, float, bool, int], Replica]
"""Creates a core from (epoch, recovered, now, blank, how). `blank` means that the state must be fetched. `how` is RESTARTED at process
start, SWITCHED after a mode switch, or LED if this member also led the previous epoch.
"""


class InitialState(Struct, frozen=True):
    """The recovered state, split at the start of the epoch.

    `recovered` goes to the core. `first` holds earlier epochs' entries to reapply, and `rest` this epoch's. `snapshot_due` means that no
    snapshot records the epoch's start with the right metadata.
    """

    recovered: Recovered
    first: tuple[Entry, ...] = ()
    rest: tuple[Entry, ...] = ()
    snapshot_due: bool = False


def opened(epoch_storage: EpochStorage, recovered: Recovered) -> InitialState:
    """Return the initial state at process start. Raises ValueError if the log ends before its epoch begins."""
    state, snapshot, hard = epoch_storage.state, recovered.snapshot, epoch_storage.hard
    if epoch_storage.blank and snapshot.index < state.index:
        return InitialState(Recovered(hard, beginning(state, blank=True)))
    if epoch_storage.blank and state.mode != BYZANTINE:
        epoch_storage.filled()
    first = tuple(entry for entry in recovered.entries if entry.index <= state.index)
    rest = recovered.entries[len(first) :]
    if snapshot.index > state.index or not state.number:
        return InitialState(replace(recovered, hard=hard), (), recovered.entries)
    if len(first) != state.index - snapshot.index:
        raise ValueError(f"epoch {state.number} began after index {state.index}, and the log ends at {snapshot.index + len(first)}")
    due = bool(first) or (snapshot.members, snapshot.epoch) != (state.members, state.number)
    return InitialState(Recovered(hard, beginning(state) if due else snapshot, rest), first, rest, due)


def following(state: EpochState, blank: bool) -> Recovered:
    """Return the initial state after a mode switch in a running process."""
    return Recovered(HardState(first_term(state), 0, 0 if blank else state.index, b""), beginning(state, blank=blank))


def beginning(state: EpochState, *, blank: bool = False) -> SnapshotMeta:
    """Return placeholder metadata for the epoch's initial snapshot.

    Its size is nonzero so that it does not count as empty, and it has no digest so that no data matches it.
    """
    if blank and state.mode != BYZANTINE:
        return SnapshotMeta()
    return SnapshotMeta(state.index, state.term, state.members, state.number, size=1)


def first_view(state: EpochState, me: int, leader: int) -> Changed:
    """Return the `Changed` for a Byzantine epoch's first view, which the core does not report itself."""
    members = state.members
    role = "leader" if leader == me else "follower" if me in members.voters else "learner"
    return Changed(role, first_term(state) + 1, leader, members, "an epoch begins")


def in_terms(state: EpochState, changed: Changed) -> Changed:
    """Convert a PBFT view number to the group's term."""
    return replace(changed, term=first_term(state) + 1 + changed.term)


def unwritten(core: Replica, index: int, *, again: bool) -> tuple[Entry, ...]:
    """Return the Raft entries up to `index` that a full disk left unwritten.

    With `again`, always include the entry at `index` if later entries exist.
    """
    log: RaftLog | None = getattr(core, "log", None)
    if log is None or index <= log.offset:
        return ()
    first = min(log.unsaved, index if again and log.last > index else index + 1)
    return log.between(max(first - 1, log.offset), index)


def up_to_end(core: Replica, delivered: int, reported: EpochState) -> tuple[Entry, ...]:
    """Return the undelivered Raft entries up to the reported end of the epoch, or nothing if the log lacks that exact entry."""
    log: RaftLog = core.log  # type: ignore[attr-defined]
    if not delivered < reported.index <= log.last:
        return ()
    entries = log.between(delivered, reported.index)
    return entries if entries[-1].kind == EPOCH and entries[-1].term == reported.term else ()
