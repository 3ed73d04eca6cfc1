"""The leader's side of the fast path: orders commands, allows responses before commit, and replays those a previous leader may have
acknowledged.
"""

from collections.abc import Mapping

from agent.core.raft.context import RaftContext
from agent.core.raft.fast.keys import Keys, Pending, witnessed
from agent.core.raft.messages import FastAnswer, FastRecord, FastReply, WitnessedCommand
from agent.core.replica.log import COMMAND, Entry

ORDERED_MAX = 8192


class Ordering:
    def __init__(self, context: RaftContext) -> None:
        self._context = context
        self._pending = Pending(0)
        self._ordered: dict[bytes, int] = {}
        """Places of commands that came this way in this term; the oldest are forgotten."""

    def begin(self, sets: Mapping[int, tuple[WitnessedCommand, ...]]) -> list[Entry]:
        """We are elected by the voters whose `sets` these are: entries for what they hold, behind the term's first entry."""
        context = self._context
        # What was inherited has unknown keys.
        self._pending = Pending(context.log.last)
        self._ordered = {}
        replayed = self._to_replay(sets)
        entries = []
        index = context.log.last + 1
        for held in replayed:
            index += 1
            entries.append(Entry(context.term, index, COMMAND, held.command))
            self._pending.add(held.keys, index, context.commit)
            self._ordered[held.command] = index
        context.fast_index = index if replayed else 0
        return entries

    def _to_replay(self, sets: Mapping[int, tuple[WitnessedCommand, ...]]) -> list[WitnessedCommand]:
        """First those that may have been decided: enough of these voters hold them, in any of two majorities. They do not conflict with
        each other, so their order does not matter. Then the others, which nobody was told of: to have it over with."""
        members = self._context.members
        known: dict[bytes, WitnessedCommand] = {}
        certain: set[bytes] = set()
        for group in (members.voters, members.outgoing):
            heard = [voter for voter in group if voter in sets]
            count: dict[bytes, int] = {}
            for voter in heard:
                for held in sets[voter]:
                    known[held.command] = held
                    count[held.command] = count.get(held.command, 0) + 1
            enough = witnessed(len(group), len(heard)) if group else 0
            certain.update([command for command, times in count.items() if times >= enough])
        if not known:
            return []
        for entry in self._context.log.entries:
            # Committed or not, it stands before whatever comes now.
            known.pop(entry.data, None)
        return [known[command] for command in sorted(known, key=lambda one: (one not in certain, one))]

    def note_proposed(self, keys: tuple[Keys | None, ...], first: int) -> None:
        """Entries of the ordered path from `first` on: what touches the same must wait for them."""
        context = self._context
        if not keys:
            self._pending.barrier = context.log.last
            return
        for place, one in enumerate(keys):
            self._pending.add(one, first + place, context.commit)

    def on_record(self, message: FastRecord, open_to_new: bool) -> tuple[FastReply, bool]:
        """What to answer when it is durable; True: the log has grown. `open_to_new`: the leader takes proposals."""
        context = self._context
        log = context.log
        settled = not context.members.outgoing and log.members_index <= context.commit and context.me in context.members.voters
        room = context.config.max_uncommitted_bytes - log.bytes_after(context.commit)
        entries: list[Entry] = []
        answers = []
        for record in message.records:
            command = record.command
            known = self._place_of(command, record.number >= RELAYED)
            if known:
                answers.append(FastAnswer(record.number, False, known))
                continue
            room -= len(command)
            if not open_to_new or room < 0 or len(command) > context.config.max_command_bytes:
                answers.append(FastAnswer(record.number, False, 0))
                continue
            index = log.last + len(entries) + 1
            accepted = settled and context.fast_open and not self._pending.conflicts(record.keys, context.commit)
            accepted = accepted and record.number < RELAYED and context.witness.accept(command, record.keys, context.now)
            entries.append(Entry(context.term, index, COMMAND, command))
            self._pending.add(record.keys, index, context.commit)
            self._note(command, index)
            if accepted:
                # Whoever reads from now on must see it.
                context.fast_index = index
            answers.append(FastAnswer(record.number, accepted, index))
        if entries:
            log.extend(entries)
        return FastReply(context.term, log.members_index, tuple(answers)), bool(entries)

    def _note(self, command: bytes, index: int) -> None:
        self._ordered[command] = index
        if len(self._ordered) > ORDERED_MAX:
            del self._ordered[next(iter(self._ordered))]

    def _place_of(self, command: bytes, everywhere: bool) -> int:
        """Where it stands already; 0: nowhere that we know. `everywhere`: look through the whole log."""
        known = self._ordered.get(command, 0)
        if not known and everywhere:
            known = next((entry.index for entry in self._context.log.entries if entry.data == command), 0)
        return known


RELAYED = 1 << 52
"""Numbers from here on: not a submission but a witness that has held the command for long, and wants to know that it is committed."""
