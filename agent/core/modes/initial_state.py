"""The initial state of an epoch's core: recovered from disk, inherited from the previous epoch, or empty."""

from collections.abc import Callable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.core.modes.epoch import BYZANTINE, EpochState, first_term
from agent.core.modes.epoch_storage import EpochStorage
from agent.core.raft.log import RaftLog
from agent.core.replica.io import Changed, Replica
from agent.core.replica.log import EPOCH, Entry, HardState, Recovered, SnapshotMeta

RESTARTED: Final = 0
SWITCHED: Final = 1
LED: Final = 2
Make = Callable[[EpochState, Recovered, float, bool, int], Replica]
"""(epoch, recovered, now, blank, how): its core. `blank`: the state is to be fetched. `how`: after a start of the process; in the same life
as the epoch before; and as the member that led it."""


class InitialState(Struct, frozen=True):
    """`recovered`: for the core. `first`: entries of the epochs before that the state machine is to be given again. `rest`: what the log
    has of this one. `snapshot_due`: there is no snapshot of the epoch's beginning, or none that says what it is."""

    recovered: Recovered
    first: tuple[Entry, ...] = ()
    rest: tuple[Entry, ...] = ()
    snapshot_due: bool = False


def opened(epoch_storage: EpochStorage, recovered: Recovered) -> InitialState:
    """After a start of the process. Raises ValueError for a log that does not reach its epoch's beginning."""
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
    """In the life in which the epoch before ended."""
    return Recovered(HardState(first_term(state), 0, 0 if blank else state.index, b""), beginning(state, blank=blank))


def beginning(state: EpochState, *, blank: bool = False) -> SnapshotMeta:
    """The state that the epoch began with, as a snapshot of which only the place is known: a size, so that it is not taken for an
    empty state, and no digest, so that nothing is it."""
    if blank and state.mode != BYZANTINE:
        return SnapshotMeta()
    return SnapshotMeta(state.index, state.term, state.members, state.number, size=1)


def first_view(state: EpochState, me: int, leader: int) -> Changed:
    """A Byzantine epoch's first view begins with it, and is no change that its core would tell."""
    members = state.members
    role = "leader" if leader == me else "follower" if me in members.voters else "learner"
    return Changed(role, first_term(state) + 1, leader, members, "an epoch begins")


def in_terms(state: EpochState, changed: Changed) -> Changed:
    """What a Byzantine core says of its views, as terms of the group's."""
    return replace(changed, term=first_term(state) + 1 + changed.term)


def unwritten(core: Replica, index: int, *, again: bool) -> tuple[Entry, ...]:
    """What Raft's log has up to this index and its disk had no room for; at least the last of it, `again`, where there is more after."""
    log: RaftLog | None = getattr(core, "log", None)
    if log is None or index <= log.offset:
        return ()
    first = min(log.unsaved, index if again and log.last > index else index + 1)
    return log.between(max(first - 1, log.offset), index)


def up_to_end(core: Replica, delivered: int, said: EpochState) -> tuple[Entry, ...]:
    """What Raft's log has from there up to the very entry that another member says has ended the epoch; nothing where it has not that."""
    log: RaftLog = core.log  # type: ignore[attr-defined]
    if not delivered < said.index <= log.last:
        return ()
    entries = log.between(delivered, said.index)
    return entries if entries[-1].kind == EPOCH and entries[-1].term == said.term else ()
