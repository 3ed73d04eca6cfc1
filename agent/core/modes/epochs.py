"""A `Replica` that delegates to one protocol core per epoch, so two protocols never commit at once.

Epoch N ends at the first valid `Epoch` entry (`epoch.wrong_with`), at the same index i on all replicas. On delivering i, a replica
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

from agent.core.modes.end_notices import EndNotices
from agent.core.modes.epoch import (
    BYZANTINE,
    FAST,
    ORDERED,
    Epoch,
    EpochState,
    decode_epoch,
    encode_epoch,
    next_state,
    wrong_with,
)
from agent.core.modes.epoch_storage import EpochStorage
from agent.core.modes.initial_state import (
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
from agent.core.modes.messages import EpochEnded, EpochMessage, EpochRequest
from agent.core.modes.passthrough import passed, passes
from agent.core.raft.messages import FastRecord
from agent.core.replica import io
from agent.core.replica.io import Changed, Deliver, Effect, EpochStarted, FastPropose, Persist, Propose, Proposed, Receive, Refused, Send
from agent.core.replica.log import EPOCH, MEMBERS, NOOP, Entry, Members, Recovered, SnapshotMeta

_members: Final = msgspec.msgpack.Decoder(Members)


class Epochs:
    """`recovered` may be of a log that knew no epochs: it is then in epoch 0, ordered. Raises ValueError for what does not fit."""

    def __init__(self, me: int, make: Make, recovered: Recovered, now: float, first: EpochState | None = None) -> None:
        self.me = me
        self._make = make
        self._epoch_storage = epoch_storage = EpochStorage(recovered, first)
        state = epoch_storage.state
        self.members = recovered.snapshot.members if recovered.snapshot.index > state.index else state.members
        self.switches = 0
        self._last = Entry(recovered.snapshot.term, recovered.snapshot.index, NOOP, b"")
        """The last one delivered, or what stands for the snapshot."""
        self._tickets: set[int] = set()
        self._ending: tuple[Entry, Epoch] | None = None
        """A Byzantine epoch's end that is not proved yet."""
        self._closing: tuple[int, Epoch] | None = None
        """The ticket of an end that waits for the fast path to be closed."""
        self._tagged: EpochMessage | None = None
        """The last one: the same message often goes to several."""
        self._later: list[io.Input] = []
        self._end_notices = EndNotices()
        self._out: list[Effect] = []
        self._waking = True
        self._plain = False
        """Everything may pass, as `plain` says."""
        self._opening = opened(epoch_storage, recovered)
        self._snapshot_due = self._opening.snapshot_due
        if self._opening.rest:
            epoch_storage.ends.write(self._opening.rest)
        self.core = make(state, self._opening.recovered, now, epoch_storage.blank, RESTARTED)

    # -- the contract, and what is known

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
    def roomy(self) -> bool:
        """Whether a proposal would be taken up at once; where not, those that come meanwhile had better be one."""
        return self.mode != BYZANTINE or bool(self.core.roomy)  # type: ignore[attr-defined]

    def next_wake(self) -> float:
        return -inf if self._waking or self._epoch_storage.dirty else self.core.next_wake()

    def step(self, now: float, event: io.Input) -> tuple[Effect, ...]:
        if self._plain and passes(event, self._tickets):
            return self._pass(now, self.core.step(now, event))
        if self._waking:
            self._wake_up(now)
        if self._epoch_storage.dirty:
            self._note()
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
        self._carry(now, effects[count:])
        return self._end_step()

    def _end_step(self) -> tuple[Effect, ...]:
        self._plain = (
            self._epoch_storage.is_plain and self._epoch_storage.is_same and not self._epoch_storage.ends and self._closing is None
        )
        out = tuple(self._out)
        self._out.clear()
        return out

    def _wake_up(self, now: float) -> None:
        """The first step of a life: what a start of the process finds is said once, before anything else is heard."""
        self._waking = False
        first = self._opening.first
        self._opening = InitialState(Recovered())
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
        self._carry(now, self.core.step(now, event))
        while self._later:
            self._carry(now, self.core.step(now, self._later.pop(0)))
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
                self._tell(now, event.sender, EpochEnded(state))
            elif message.epoch > state.number:
                self._tell(now, event.sender, EpochRequest(state.number))
        elif isinstance(message, EpochEnded):
            if message.state.number > state.number:
                (self._ended_by_proof if state.mode == BYZANTINE else self._ended)(now, event.sender, message.state)
        elif state.number > (message.number if isinstance(message, EpochRequest) else 0):
            # Without a tag: of the first epoch, ordered.
            self._tell(now, event.sender, EpochEnded(state))
        elif state.mode == ORDERED and not isinstance(message, EpochRequest):
            self._feed(now, event)

    def _tell(self, now: float, to: int, message: EpochEnded | EpochRequest) -> None:
        if self._end_notices.may_tell(now, to):
            self._out.append(Send(to, message))

    def _propose(self, now: float, event: Propose) -> None:
        if event.kind == EPOCH:
            self._propose_end(now, event)
        elif self.is_closed(ends_only=True):
            self._out += [Refused(ticket, "transferring", self.leader) for ticket, _ in event.items]
        else:
            if self._epoch_storage.state.mode == BYZANTINE:  # Raft answers at once
                self._tickets.update([ticket for ticket, _ in event.items])
            self._feed(now, event)

    def _propose_end(self, now: float, event: Propose) -> None:
        """One epoch's end. In `FAST` mode the closing entry first, and the end when that is committed here."""
        ticket, data = event.items[0]
        self._out += [Refused(other, "busy", self.leader) for other, _ in event.items[1:]]
        epoch = decode_epoch(data)
        if wrong_with(epoch, self.state, self.members) or self._ending is not None or self.blank:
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
        """What comes the fast way to a leader that is closed has its place in the log, and is decided there."""
        self.core.open_fast(not self.is_closed())  # type: ignore[attr-defined]
        return not self.is_closed(ends_only=True)

    def is_closed(self, *, ends_only: bool = False) -> bool:
        """Is there an entry in the log, committed or not, after which the fast path (or anything) may take nothing?"""
        if self._ending is not None or self.mode == BYZANTINE:
            return self._ending is not None
        return self._epoch_storage.ends.has_any(closing_too=not ends_only) or (self._epoch_storage.closed and not ends_only)

    # -- effects

    def _carry(self, now: float, effects: tuple[Effect, ...]) -> None:
        """The core's effects as the host's; what follows an epoch's end is dropped."""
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

    def _note(self) -> None:
        self._out.append(self._epoch_storage.note())

    def _deliver(self, now: float, entries: tuple[Entry, ...]) -> None:
        for at, entry in enumerate(entries):
            if entry.kind < MEMBERS:
                continue
            if entry.kind == MEMBERS:
                self.members = _members.decode(entry.data)
            elif entry.kind == EPOCH:
                epoch = decode_epoch(entry.data)
                if epoch is None or wrong_with(epoch, self.state, self.members):
                    continue
                if epoch.close:
                    self._epoch_storage.close()
                    self._note()
                    self._close_done()
                    continue
                self._hand_on(entries[: at + 1])
                if self.mode == BYZANTINE:
                    self._ending = (entry, epoch)
                else:
                    self._switch(now, entry, epoch)
                return
        if self._ending is None:
            self._hand_on(entries)

    def _hand_on(self, entries: tuple[Entry, ...]) -> None:
        self._last = entries[-1]
        self._epoch_storage.ends.delivered(self._last.index)
        self._out.append(Deliver(entries))

    def _close_done(self) -> None:
        """The closing entry is committed: the end may be proposed, if it is ours to propose."""
        if self._closing is not None:
            ticket, wanted = self._closing
            self._closing = None
            self._tickets.add(ticket)
            self._later.append(Propose(((ticket, encode_epoch(wanted)),), EPOCH))

    # -- from one epoch to the next

    def _switch(self, now: float, entry: Entry, epoch: Epoch) -> None:
        """Everything up to the end is delivered: begin the next epoch."""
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
        self._later.clear()
        self._end_notices.clear()
        # What the old log has after the end is not of the new epoch: an entry that is written again takes the place of all of it.
        committed = self._last.index
        cut = unwritten(self.core, committed, again=not blank)
        if blank:
            committed = max(committed, self._epoch_storage.committed)
            cut = (*cut, Entry(self._last.term, committed + 1, NOOP, b""))
        self.members = state.members
        self.switches += 1
        self._epoch_storage.begin(state, blank, committed)
        self._out.append(self._epoch_storage.note(cut))
        self.core = self._make(state, following(state, blank), now, blank, LED if led else SWITCHED)
        self._snapshot_due = True
        self._began(switched=True)
        for member in sorted({*state.members.voters, *state.members.learners} - {self.me}):
            self._out.append(Send(member, EpochEnded(state)))
        self._carry(now, self.core.step(now, io.Wake()))

    def _ended(self, now: float, sender: int, state: EpochState) -> None:
        """Somebody is further. Believe it as far as this epoch, a crash-tolerant one, believes anybody."""
        entries = up_to_end(self.core, self._last.index, state)
        if state.number == self.state.number + 1 and entries:
            # The same entry of the same term: all before it is the same too (Raft's log matching), and committed.
            self._deliver(now, entries)
        else:
            self._begin(now, state, blank=True, led=False)

    def _ended_by_proof(self, now: float, sender: int, said: EpochState) -> None:
        """A proof that this very epoch is over, or f + 1 of its voters who say the same of a later one."""
        entry = self.core.check_end(said.proof) if said.proof else None  # type: ignore[attr-defined]
        if entry is not None and self._ending is not None:
            self._feed(now, io.Wake())  # it lacked the proof alone
            return
        found = self._end_notices.in_proof(self.state, self.members, entry, said.proof)
        if found is None:
            found = self._end_notices.in_words(self.state, sender, said)
        if found is not None:
            self._begin(now, found, blank=True, led=False)

    def _snapshot_stored(self, meta: SnapshotMeta) -> None:
        """The state is here, unless it is one of the epoch before, which was under way when that ended."""
        self._last = Entry(meta.term, meta.index, NOOP, b"")
        self._epoch_storage.ends.delivered(meta.index)
        if meta.index >= self.state.index:
            self.members = meta.members
            if self._epoch_storage.blank:
                self._epoch_storage.filled()
            if self.mode == FAST and meta.index > self.state.index:
                # A closing entry may be among what it took the place of: who cannot know takes nothing the fast way.
                self._epoch_storage.close()
        if self._epoch_storage.dirty:
            self._note()
