"""A `Replica` that delegates to one protocol core per epoch, so two protocols never commit at once.

Epoch N ends at the first valid `Epoch` entry (`epoch.epoch_error`), at the same index i on all replicas. On delivering i, a replica
drops N's core, persists the new epoch and position in one batch, and starts the next core from the state after i. Messages are tagged
with their epoch and reach only its core.

Lagging members receive `EpochEnded`, from each member that switches and in reply to messages of the old epoch. A crash-tolerant epoch
trusts any member's notice. A Byzantine epoch requires a quorum's `EndProof`, so replicas leave it only once they hold one. The
lagging member then fetches state like an empty member.

Fast path decisions must be in the log before i, so a `FAST` epoch is closed first. A leader with the `close` entry in its log,
committed or not, accepts no fast commands. The epoch ends after that entry commits: every later leader then has it, and fast path
recovery puts earlier decisions before it.

In a Raft epoch the persisted commit index stays below any entry that may end it, because later entries get truncated and the log
never truncates committed ones.
"""

from math import inf
from typing import Final

import msgspec
from msgspec.structs import replace

from agent.consensus.modes.core.end_notices import EndNotices
from agent.consensus.modes.core.epoch import (
    BYZANTINE,
    FAST,
    ORDERED,
    Epoch,
    EpochState,
    decode_epoch,
    encode_epoch,
    epoch_error,
    next_state,
)
from agent.consensus.modes.core.epoch_storage import EpochStorage
from agent.consensus.modes.core.initial_state import (
    LED,
    RESTARTED,
    SWITCHED,
    InitialState,
    Make,
    first_view,
    following,
    in_terms,
    opened,
    unwritten,
    up_to_end,
)
from agent.consensus.modes.core.messages import EpochEnded, EpochMessage, EpochRequest
from agent.consensus.raft.messages import FastRecord
from agent.consensus.replica import io
from agent.consensus.replica.io import (
    Changed,
    Deliver,
    Effect,
    EpochStarted,
    FastPropose,
    Persist,
    Propose,
    Proposed,
    Receive,
    Refused,
    Send,
)
from agent.consensus.replica.log import EPOCH, MEMBERS, NOOP, Entry, Members, Recovered, SnapshotMeta

_members: Final = msgspec.msgpack.Decoder(Members)
_PASSING: Final[frozenset[type]] = frozenset((io.Wake, io.Stored, io.Storage, io.Applied, io.SnapshotTaken, io.Chunk, io.Unreachable))
_EPOCH_MESSAGES: Final[frozenset[type]] = frozenset((EpochMessage, EpochEnded, EpochRequest))
_REQUESTS: Final[frozenset[type]] = frozenset((io.Read, io.Change, io.Transfer))
_RESPONSES: Final[frozenset[type]] = frozenset((io.Proposed, io.Refused, io.ReadReady))


# Passes inputs and effects straight through during the first epoch, while the log has no epoch entries. This is the common case, and
# inspecting everything would add a fifth to the core's cost.


def passes(event: io.Input, tickets: set[int]) -> bool:
    """Whether the input can go straight to the core. Records its ticket in `tickets` if needed."""
    kind = type(event)
    if kind in _PASSING:
        return True
    if type(event) is Receive:
        return type(event.message) not in _EPOCH_MESSAGES
    if type(event) is Propose:
        return not event.kind
    if kind in _REQUESTS:
        tickets.add(event.ticket)  # type: ignore[union-attr]
        return True
    return False


def passed(effects: tuple[Effect, ...], tickets: set[int], epoch_storage: EpochStorage) -> tuple[int, Entry | None]:
    """Return how many leading effects can go straight to the host, and the last entry that they deliver.

    Records their resolved tickets and writes. Passthrough is disabled while a membership or epoch entry awaits delivery.
    """
    last = None
    for position, effect in enumerate(effects):
        if type(effect) is Persist:
            for entry in effect.entries:
                if entry.kind >= MEMBERS:
                    return position, last
            epoch_storage.passed(effect)
        elif type(effect) is Deliver:
            last = effect.entries[-1]
        elif tickets and type(effect) in _RESPONSES:
            tickets.discard(effect.ticket)  # type: ignore[union-attr]
    return len(effects), last


class Epochs:
    """A replica that can switch protocols.

    A log without epoch metadata is in epoch 0, ordered. Raises ValueError if the recovered state is inconsistent.
    """

    def __init__(self, me: int, make: Make, recovered: Recovered, now: float, first: EpochState | None = None) -> None:
        self.me = me
        self._make = make
        self._epoch_storage = epoch_storage = EpochStorage(recovered, first)
        state = epoch_storage.state
        self.members = recovered.snapshot.members if recovered.snapshot.index > state.index else state.members
        self._last = Entry(recovered.snapshot.term, recovered.snapshot.index, NOOP, b"")
        """The last delivered entry, or a placeholder for the snapshot."""
        self._tickets: set[int] = set()
        self._ending: tuple[Entry, Epoch] | None = None
        """The delivered end of a Byzantine epoch, awaiting its proof."""
        self._closing: tuple[int, Epoch] | None = None
        """A requested switch, with its ticket, waiting for the fast path to close."""
        self._tagged: EpochMessage | None = None
        """The last tagged message, cached because it often goes to several members."""
        self._deferred: list[io.Input] = []
        self._end_notices = EndNotices()
        self._out: list[Effect] = []
        self._starting = True
        self._passthrough = False
        """Whether inputs may take the shortcut that `passes` and `passed` implement."""
        self._initial = opened(epoch_storage, recovered)
        self._snapshot_due = self._initial.snapshot_due
        if self._initial.rest:
            epoch_storage.ends.write(self._initial.rest)
        self.core = make(state, self._initial.recovered, now, epoch_storage.blank, RESTARTED)

    # -- Replica interface and queries

    @property
    def leader(self) -> int:
        return self.core.leader

    @property
    def commit(self) -> int:
        return max(self.core.commit, self._last.index)

    @property
    def state(self) -> EpochState:
        return self._epoch_storage.state

    @property
    def blank(self) -> bool:
        return self._epoch_storage.blank

    @property
    def mode(self) -> int:
        return self._epoch_storage.state.mode

    @property
    def has_capacity(self) -> bool:
        """Whether a proposal would be accepted immediately. If not, the host should batch new commands."""
        return self.mode != BYZANTINE or bool(self.core.has_capacity)  # type: ignore[attr-defined]

    def next_wake(self) -> float:
        return -inf if self._starting or self._epoch_storage.dirty else self.core.next_wake()

    def step(self, now: float, event: io.Input) -> tuple[Effect, ...]:
        if self._passthrough and passes(event, self._tickets):
            return self._pass(now, self.core.step(now, event))
        if self._starting:
            self._start(now)
        if self._epoch_storage.dirty:
            self._persist_metadata()
        if isinstance(event, Receive):
            self._receive(now, event)
        elif isinstance(event, io.Stored):
            inner = self._epoch_storage.stored(event.number)
            if inner:
                self._feed(now, io.Stored(inner))
        elif isinstance(event, Propose):
            self._propose(now, event)
        elif isinstance(event, FastPropose):
            self._fast_propose(now, event)
        else:
            if isinstance(event, io.Read | io.Change | io.Transfer):
                self._tickets.add(event.ticket)
            self._feed(now, event)
            if isinstance(event, io.SnapshotStored) and event.ok:
                self._snapshot_stored(event.meta)
        return self._end_step()

    def _pass(self, now: float, effects: tuple[Effect, ...]) -> tuple[Effect, ...]:
        count, last = passed(effects, self._tickets, self._epoch_storage)
        if last is not None:
            self._last = last
        if count == len(effects):
            return effects
        self._out.extend(effects[:count])
        self._translate_effects(now, effects[count:])
        return self._end_step()

    def _end_step(self) -> tuple[Effect, ...]:
        self._passthrough = (
            self._epoch_storage.is_plain and self._epoch_storage.is_same and not self._epoch_storage.ends and self._closing is None
        )
        out = tuple(self._out)
        self._out.clear()
        return out

    def _start(self, now: float) -> None:
        """On the first step, emit the recovered entries and epoch before handling any input."""
        self._starting = False
        first = self._initial.first
        self._initial = InitialState(Recovered())
        if first:
            self._out.append(Deliver(first))
            self._last = first[-1]
        self._began(switched=False)
        self._feed(now, io.Wake())

    def _began(self, *, switched: bool) -> None:
        state, epoch_storage = self.state, self._epoch_storage
        if not epoch_storage.blank and self._snapshot_due:
            self._out.append(io.TakeSnapshot(state.index, state.members, state.number))
            self._snapshot_due = False
        self._out.append(EpochStarted(state.number, state.mode, state.index, switched, epoch_storage.blank, state.why))
        if state.mode == BYZANTINE:
            self._out.append(first_view(state, self.me, self.core.leader))

    # -- inputs

    def _feed(self, now: float, event: io.Input) -> None:
        self._translate_effects(now, self.core.step(now, event))
        while self._deferred:
            self._translate_effects(now, self.core.step(now, self._deferred.pop(0)))
        if self._ending is not None and getattr(self.core, "proven_index", 0) >= self._ending[0].index:
            entry, epoch = self._ending
            self._switch(now, entry, epoch)

    def _receive(self, now: float, event: Receive) -> None:
        message, state = event.message, self._epoch_storage.state
        if isinstance(message, EpochMessage):
            if message.epoch == state.number and message.mode == state.mode:
                if not isinstance(message.message, FastRecord) or self._may_order():
                    self._feed(now, Receive(event.sender, message.message))
            elif message.epoch < state.number:
                self._send_notice(now, event.sender, EpochEnded(state))
            elif message.epoch > state.number:
                self._send_notice(now, event.sender, EpochRequest(state.number))
        elif isinstance(message, EpochEnded):
            if message.state.number > state.number:
                (self._ended_by_proof if state.mode == BYZANTINE else self._ended)(now, event.sender, message.state)
        elif state.number > (message.number if isinstance(message, EpochRequest) else 0):
            # Untagged messages belong to the first, ordered epoch.
            self._send_notice(now, event.sender, EpochEnded(state))
        elif state.mode == ORDERED and not isinstance(message, EpochRequest):
            self._feed(now, event)

    def _send_notice(self, now: float, to: int, message: EpochEnded | EpochRequest) -> None:
        if self._end_notices.try_reserve(now, to):
            self._out.append(Send(to, message))

    def _propose(self, now: float, event: Propose) -> None:
        if event.kind == EPOCH:
            self._propose_end(now, event)
        elif self.is_closed(ends_only=True):
            self._out += [Refused(ticket, "transferring", self.leader) for ticket, _ in event.items]
        else:
            if self._epoch_storage.state.mode == BYZANTINE:  # Raft resolves tickets immediately
                self._tickets.update([ticket for ticket, _ in event.items])
            self._feed(now, event)

    def _propose_end(self, now: float, event: Propose) -> None:
        """Propose ending the epoch. In `FAST` mode, first propose the closing entry and wait for it to commit."""
        ticket, data = event.items[0]
        self._out += [Refused(other, "busy", self.leader) for other, _ in event.items[1:]]
        epoch = decode_epoch(data)
        if epoch_error(epoch, self.state, self.members) or self._ending is not None or self.blank:
            self._out.append(Refused(ticket, "invalid", self.leader))
        elif self._closing is not None or self.is_closed(ends_only=True):
            self._out.append(Refused(ticket, "pending_change", self.leader))
        elif epoch is not None and self.state.mode == FAST and not epoch.close and self.leader == self.me:
            self._closing = (ticket, epoch)
            self._feed(now, Propose(((0, encode_epoch(replace(epoch, close=True))),), EPOCH))
        else:
            self._tickets.add(ticket)
            self._feed(now, Propose(((ticket, data),), EPOCH))

    def _fast_propose(self, now: float, event: FastPropose) -> None:
        if self.state.mode != FAST:
            self._propose(now, Propose(tuple((ticket, command) for ticket, command, _ in event.items)))
        elif not self._may_order():
            self._out += [Refused(ticket, "transferring", self.leader) for ticket, _, _ in event.items]
        else:
            self._tickets.update([ticket for ticket, _, _ in event.items])
            self._feed(now, event)

    def _may_order(self) -> bool:
        """Whether commands may still be appended. With the fast path closed, they take the ordered path."""
        self.core.open_fast(not self.is_closed())  # type: ignore[attr-defined]
        return not self.is_closed(ends_only=True)

    def is_closed(self, *, ends_only: bool = False) -> bool:
        """Whether a log entry, committed or not, closes the fast path. With `ends_only`, whether one ends the epoch."""
        if self._ending is not None or self.mode == BYZANTINE:
            return self._ending is not None
        return self._epoch_storage.ends.has_any(closing_too=not ends_only) or (self._epoch_storage.closed and not ends_only)

    # -- effects

    def _translate_effects(self, now: float, effects: tuple[Effect, ...]) -> None:
        """Translate the core's effects for the host, dropping those after the end of the epoch."""
        out, state = self._out, self._epoch_storage.state
        tags = bool(state.number or state.mode)
        for effect in effects:
            if type(effect) is Proposed and effect.ticket:
                if self._tickets:
                    self._tickets.discard(effect.ticket)
                out.append(effect)
            elif isinstance(effect, Send):
                out.append(self._tag(state, effect) if tags else effect)
            elif isinstance(effect, Persist):
                self._persist(effect)
            elif isinstance(effect, Deliver):
                self._deliver(now, effect.entries)
                if self._epoch_storage.state is not state:
                    return
            elif isinstance(effect, Proposed | Refused | io.ReadReady | io.FastDecided | io.FastUndecided):
                if effect.ticket:
                    self._tickets.discard(effect.ticket)
                    out.append(effect)
                else:
                    self._closing_refused(effect)
            elif isinstance(effect, Changed) and state.mode == BYZANTINE:
                out.append(in_terms(state, effect))
            else:
                out.append(effect)

    def _tag(self, state: EpochState, effect: Send) -> Send:
        if self._tagged is None or self._tagged.message is not effect.message or self._tagged.epoch != state.number:
            self._tagged = EpochMessage(state.number, state.mode, effect.message)
        return Send(effect.to, self._tagged)

    def _closing_refused(self, effect: io.Effect) -> None:
        if isinstance(effect, Refused) and self._closing is not None:
            self._out.append(Refused(self._closing[0], effect.reason, effect.leader))
            self._closing = None

    def _persist(self, effect: Persist) -> None:
        self._out.append(self._epoch_storage.batch(effect))

    def _persist_metadata(self) -> None:
        self._out.append(self._epoch_storage.note())

    def _deliver(self, now: float, entries: tuple[Entry, ...]) -> None:
        for position, entry in enumerate(entries):
            if entry.kind < MEMBERS:
                continue
            if entry.kind == MEMBERS:
                self.members = _members.decode(entry.data)
            elif entry.kind == EPOCH:
                epoch = decode_epoch(entry.data)
                if epoch is None or epoch_error(epoch, self.state, self.members):
                    continue
                if epoch.close:
                    self._epoch_storage.close()
                    self._persist_metadata()
                    self._close_done()
                    continue
                self._emit_deliver(entries[: position + 1])
                if self.mode == BYZANTINE:
                    self._ending = (entry, epoch)
                else:
                    self._switch(now, entry, epoch)
                return
        if self._ending is None:
            self._emit_deliver(entries)

    def _emit_deliver(self, entries: tuple[Entry, ...]) -> None:
        self._last = entries[-1]
        self._epoch_storage.ends.delivered(self._last.index)
        self._out.append(Deliver(entries))

    def _close_done(self) -> None:
        """After the closing entry commits, propose the end if this replica requested it."""
        if self._closing is not None:
            ticket, wanted = self._closing
            self._closing = None
            self._tickets.add(ticket)
            self._deferred.append(Propose(((ticket, encode_epoch(wanted)),), EPOCH))

    # -- from one epoch to the next

    def _switch(self, now: float, entry: Entry, epoch: Epoch) -> None:
        """Start the next epoch once everything up to the end entry is delivered."""
        proof = self.core.end_proof() if self.mode == BYZANTINE else self.state.proof  # type: ignore[attr-defined]
        led = self.core.leader == self.me
        self._begin(now, replace(next_state(epoch, self.members, entry.index, entry.term), proof=proof), blank=False, led=led)

    def _begin(self, now: float, state: EpochState, *, blank: bool, led: bool) -> None:
        lost = sorted(self._tickets - {0})
        if self._closing is not None:
            lost.append(self._closing[0])
        self._out += [Refused(ticket, "lost") for ticket in lost]
        self._tickets.clear()
        self._ending = self._closing = None
        self._deferred.clear()
        self._end_notices.clear()
        # Old entries after the end are not part of the new epoch. Rewriting an entry truncates them.
        committed = self._last.index
        cut = unwritten(self.core, committed, again=not blank)
        if blank:
            committed = max(committed, self._epoch_storage.committed)
            cut = (*cut, Entry(self._last.term, committed + 1, NOOP, b""))
        self.members = state.members
        self._epoch_storage.begin(state, blank, committed)
        self._out.append(self._epoch_storage.note(cut))
        self.core = self._make(state, following(state, blank), now, blank, LED if led else SWITCHED)
        self._snapshot_due = True
        self._began(switched=True)
        for member in sorted({*state.members.voters, *state.members.learners} - {self.me}):
            self._out.append(Send(member, EpochEnded(state)))
        self._translate_effects(now, self.core.step(now, io.Wake()))

    def _ended(self, now: float, sender: int, state: EpochState) -> None:
        """Follow a member that is in a later epoch. A crash-tolerant epoch trusts any member."""
        entries = up_to_end(self.core, self._last.index, state)
        if state.number == self.state.number + 1 and entries:
            # We hold the same end entry, so by Raft's log matching all earlier entries match and are committed.
            self._deliver(now, entries)
        else:
            self._begin(now, state, blank=True, led=False)

    def _ended_by_proof(self, now: float, sender: int, reported: EpochState) -> None:
        """Leave a Byzantine epoch on a proof that it ended, or on matching reports of a later one from f + 1 voters."""
        entry = self.core.check_end(reported.proof) if reported.proof else None  # type: ignore[attr-defined]
        if entry is not None and self._ending is not None:
            self._feed(now, io.Wake())  # only the proof was missing
            return
        found = self._end_notices.in_proof(self.state, self.members, entry, reported.proof)
        if found is None:
            found = self._end_notices.confirm_by_reports(self.state, sender, reported)
        if found is not None:
            self._begin(now, found, blank=True, led=False)

    def _snapshot_stored(self, meta: SnapshotMeta) -> None:
        """Handle an installed snapshot. One from the previous epoch, in flight when it ended, does not supply the initial state."""
        self._last = Entry(meta.term, meta.index, NOOP, b"")
        self._epoch_storage.ends.delivered(meta.index)
        if meta.index >= self.state.index:
            self.members = meta.members
            if self._epoch_storage.blank:
                self._epoch_storage.filled()
            if self.mode == FAST and meta.index > self.state.index:
                # The snapshot may hide a closing entry, so close the fast path to be safe.
                self._epoch_storage.close()
        if self._epoch_storage.dirty:
            self._persist_metadata()
