"""Tracks fast path commands submitted at this replica, and their acceptance by its witness.

A command goes to all voters. It is decided once `keys.needed` of them, including the leader, durably accept it in one term. Every
future leader's log then has it ahead of later conflicting commands.
"""

from collections import deque
from math import inf

from agent.core.raft.context import CANDIDATE, RaftContext
from agent.core.raft.fast.keys import KEYS_MAX, needed
from agent.core.raft.fast.ordering import RELAYED
from agent.core.raft.messages import FastAnswer, FastRecord, FastReply, Record
from agent.core.replica.io import FastDecided, FastPropose, FastUndecided, Proposed
from agent.core.replica.log import Entry

RELAY_MAX = 64


class Submission:
    def __init__(self, ticket: int, command: bytes, term: int, until: float) -> None:
        self.ticket = ticket
        self.command = command
        self.term = term
        self.until = until
        self.accepted: set[int] = set()
        self.refused: set[int] = set()
        self.index = 0
        """Where the leader put it."""
        self.config = 0
        """The index of the leader's members when it accepted; 0: it did not."""


class Submissions:
    def __init__(self, context: RaftContext) -> None:
        self._context = context
        # Not from 0: an answer to an earlier life must not fit.
        self._number = int(context.rng.random() * (1 << 50))
        self._open: dict[int, Submission] = {}
        self._by_command: dict[bytes, int] = {}
        self._due: deque[tuple[float, int]] = deque()
        self._relayed: list[bytes] = []
        self._relay_at = 0.0

    @property
    def is_empty(self) -> bool:
        return not self._open

    @property
    def wake_at(self) -> float:
        return self._due[0][0] if self._due else inf

    def on_propose(self, event: FastPropose) -> FastRecord | None:
        """To all voters; what is returned is for our own witness."""
        context = self._context
        records = []
        until = context.now + context.config.fast_timeout_s
        for ticket, command, keys in event.items:
            if not context.leader:
                context.refuse(ticket, "not_leader")
            elif len(command) > context.config.max_command_bytes:
                context.refuse(ticket, "too_large")
            elif len(keys) > KEYS_MAX or command in self._by_command or len(self._open) >= context.config.max_submissions:
                context.refuse(ticket, "busy")
            else:
                self._number += 1
                self._open[self._number] = Submission(ticket, command, context.term, until)
                self._by_command[command] = self._number
                self._due.append((until, self._number))
                records.append(Record(self._number, keys, command))
        if not records:
            return None
        message = FastRecord(context.term, tuple(records))
        members = context.members
        for voter in members.voters:
            if voter != context.me:
                context.send(voter, message)
        if context.leader not in members.voters:
            context.send(context.leader, message)
        return message if context.me in members.voters else None

    # -- the witness

    def on_record(self, sender: int, message: FastRecord) -> None:
        """Of this term, and not from a leader's point of view: hold it if it conflicts with nothing."""
        context = self._context
        taken = message.term == context.term and context.role != CANDIDATE and context.writable
        answers = []
        for record in message.records:
            accepted = taken and context.witness.accept(record.command, record.keys, context.now)
            answers.append(FastAnswer(record.number, accepted, 0))
        reply = FastReply(context.term, 0, tuple(answers))
        if any(answer.accepted for answer in answers):
            if context.witness.changed:
                context.hard_dirty = True
            context.say_when_stored(sender, reply)
        elif sender == context.me:
            self.on_reply(sender, reply)
        else:
            context.send(sender, reply)

    def on_heartbeat(self) -> None:
        """Commands that are held for long: their submitter may be gone before the leader had them. It is asked to order them."""
        context = self._context
        if not context.witness.commands or context.now < self._relay_at:
            return
        self._relayed = context.witness.older_than(context.now - context.config.fast_hold_s, RELAY_MAX)
        if self._relayed:
            self._relay_at = context.now + context.config.fast_hold_s
            records = [Record(RELAYED + place, context.witness.commands[one][0], one) for place, one in enumerate(self._relayed)]
            context.send(context.leader, FastRecord(context.term, tuple(records)))

    # -- answers

    def on_reply(self, sender: int, message: FastReply) -> None:
        context = self._context
        for answer in message.answers:
            if answer.number >= RELAYED:
                place = answer.number - RELAYED
                if 0 < answer.index <= context.commit and place < len(self._relayed):
                    context.witness.forget(self._relayed[place])
                continue
            one = self._open.get(answer.number)
            if one is not None and message.term == one.term:
                self._count(answer.number, one, sender, message.config, answer)

    def _count(self, number: int, one: Submission, sender: int, config: int, answer: FastAnswer) -> None:
        context = self._context
        (one.accepted if answer.accepted else one.refused).add(sender)
        if sender == context.leader:
            one.index = answer.index
            if answer.accepted:
                one.config = config
            elif answer.index:
                self._end_ordered(number, one)
                return
            else:
                self._give_up(number)
                return
        voters = context.members.voters
        enough = needed(len(voters))
        # Who stood still hears of it late, and is not to say so: the host counts on the leader to have it by then.
        if one.config and one.config == context.log.members_index and context.now < one.until:
            if len([voter for voter in voters if voter in one.accepted]) >= enough:
                self._forget(number, one)
                context.counters.fast_decided += 1
                context.out.append(FastDecided(one.ticket, one.index, one.term))
                return
        if one.index and len([voter for voter in voters if voter not in one.refused]) < enough:
            self._end_ordered(number, one)

    def _end_ordered(self, number: int, one: Submission) -> None:
        """Not decided by votes: it is when it is committed."""
        self._forget(number, one)
        context = self._context
        context.counters.fast_ordered += 1
        if one.index > context.delivered:
            context.out.append(Proposed(one.ticket, one.index, one.term))
        else:
            context.out.append(FastUndecided(one.ticket))

    def on_delivered(self, entries: tuple[Entry, ...]) -> None:
        """Committed before it was decided, or before we heard so: its outcome is near."""
        for entry in entries:
            number = self._by_command.get(entry.data)
            if number is not None:
                one = self._open[number]
                self._forget(number, one)
                self._context.counters.fast_ordered += 1
                self._context.out.append(Proposed(one.ticket, entry.index, entry.term))

    def _forget(self, number: int, one: Submission) -> None:
        del self._open[number]
        del self._by_command[one.command]
        while self._due and self._due[0][1] not in self._open:
            self._due.popleft()

    def _give_up(self, number: int) -> None:
        one = self._open[number]
        if one.index:
            self._end_ordered(number, one)
        else:
            self._forget(number, one)
            self._context.counters.fast_lost += 1
            self._context.out.append(FastUndecided(one.ticket))

    def on_leader_changed(self) -> None:
        for number in list(self._open):
            self._give_up(number)

    def on_wake(self) -> None:
        while self._due and self._due[0][0] <= self._context.now:
            number = self._due.popleft()[1]
            if number in self._open:
                self._give_up(number)
