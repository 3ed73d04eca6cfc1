"""Tracks fast path commands submitted at this replica, and their acceptance by its witness.

A command goes to all voters. It is decided once `keys.needed` of them, including the leader, durably accept it in one term. Every
future leader's log then has it ahead of later conflicting commands.
"""

from collections import deque
from math import inf

from agent.consensus.raft.context import CANDIDATE, RaftContext
from agent.consensus.raft.fast.keys import KEYS_MAX, needed
from agent.consensus.raft.fast.ordering import RELAYED
from agent.consensus.raft.messages import FastAnswer, FastRecord, FastReply, Record
from agent.consensus.replica.io import FastDecided, FastPropose, FastUndecided, Proposed
from agent.consensus.replica.log import Entry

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
        """The log index assigned by the leader."""
        self.config = 0
        """Index of the leader's membership entry when it accepted, or 0 if it has not."""


class Submissions:
    def __init__(self, context: RaftContext) -> None:
        self._context = context
        # Start at a random number so that replies from before a restart cannot match.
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
        """Send the commands to the other voters, and return the message for the local witness, if any."""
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
        """As a non-leader witness, accept commands of the current term that conflict with nothing held."""
        context = self._context
        can_accept = message.term == context.term and context.role != CANDIDATE and context.writable
        answers = []
        for record in message.records:
            accepted = can_accept and context.witness.accept(record.command, record.keys, context.now)
            answers.append(FastAnswer(record.number, accepted, 0))
        reply = FastReply(context.term, 0, tuple(answers))
        if any(answer.accepted for answer in answers):
            if context.witness.changed:
                context.hard_dirty = True
            context.send_when_durable(sender, reply)
        elif sender == context.me:
            self.on_reply(sender, reply)
        else:
            context.send(sender, reply)

    def on_heartbeat(self) -> None:
        """Relay long-held commands to the leader, since their submitter may have failed before reaching it."""
        context = self._context
        if not context.witness.commands or context.now < self._relay_at:
            return
        self._relayed = context.witness.older_than(context.now - context.config.fast_hold_s, RELAY_MAX)
        if self._relayed:
            self._relay_at = context.now + context.config.fast_hold_s
            records = [
                Record(RELAYED + offset, context.witness.commands[command][0], command) for offset, command in enumerate(self._relayed)
            ]
            context.send(context.leader, FastRecord(context.term, tuple(records)))

    # -- replies

    def on_reply(self, sender: int, message: FastReply) -> None:
        context = self._context
        for answer in message.answers:
            if answer.number >= RELAYED:
                offset = answer.number - RELAYED
                if 0 < answer.index <= context.commit and offset < len(self._relayed):
                    context.witness.forget(self._relayed[offset])
                continue
            submission = self._open.get(answer.number)
            if submission is not None and message.term == submission.term:
                self._count(answer.number, submission, sender, message.config, answer)

    def _count(self, number: int, submission: Submission, sender: int, config: int, answer: FastAnswer) -> None:
        context = self._context
        (submission.accepted if answer.accepted else submission.refused).add(sender)
        if sender == context.leader:
            submission.index = answer.index
            if answer.accepted:
                submission.config = config
            elif answer.index:
                self._end_ordered(number, submission)
                return
            else:
                self._give_up(number)
                return
        voters = context.members.voters
        quorum_size = needed(len(voters))
        # Do not decide after the deadline, as after a process pause: the host assumes that the leader has the command by then.
        if submission.config and submission.config == context.log.members_index and context.now < submission.until:
            if len([voter for voter in voters if voter in submission.accepted]) >= quorum_size:
                self._forget(number, submission)
                context.out.append(FastDecided(submission.ticket, submission.index, submission.term))
                return
        if submission.index and len([voter for voter in voters if voter not in submission.refused]) < quorum_size:
            self._end_ordered(number, submission)

    def _end_ordered(self, number: int, submission: Submission) -> None:
        """Fall back to the ordered path, where the command is decided on commit."""
        self._forget(number, submission)
        context = self._context
        if submission.index > context.delivered:
            context.out.append(Proposed(submission.ticket, submission.index, submission.term))
        else:
            context.out.append(FastUndecided(submission.ticket))

    def on_delivered(self, entries: tuple[Entry, ...]) -> None:
        """Resolve submissions that committed before a fast quorum was observed."""
        for entry in entries:
            number = self._by_command.get(entry.data)
            if number is not None:
                submission = self._open[number]
                self._forget(number, submission)
                self._context.out.append(Proposed(submission.ticket, entry.index, entry.term))

    def _forget(self, number: int, submission: Submission) -> None:
        del self._open[number]
        del self._by_command[submission.command]
        while self._due and self._due[0][1] not in self._open:
            self._due.popleft()

    def _give_up(self, number: int) -> None:
        submission = self._open[number]
        if submission.index:
            self._end_ordered(number, submission)
        else:
            self._forget(number, submission)
            self._context.out.append(FastUndecided(submission.ticket))

    def on_leader_changed(self) -> None:
        for number in list(self._open):
            self._give_up(number)

    def on_wake(self) -> None:
        while self._due and self._due[0][0] <= self._context.now:
            number = self._due.popleft()[1]
            if number in self._open:
                self._give_up(number)
