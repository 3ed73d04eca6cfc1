"""The leader's side of the fast path: orders commands, allows responses before commit, and replays those a previous leader may have
acknowledged.
"""

from collections import OrderedDict
from collections.abc import Mapping
from hashlib import sha256

from agent.consensus.raft.context import RaftContext
from agent.consensus.raft.fast.keys import Keys, Pending, witnessed
from agent.consensus.raft.messages import FastAnswer, FastRecord, FastReply, WitnessedCommand
from agent.consensus.replica.log import COMMAND, Entry

ORDERED_MAX = 8192
VERBATIM_BYTES_MAX = 256


def _fingerprint(command: bytes) -> bytes:
    """Identify a command without keeping a large one in memory after the log has dropped it."""
    return command if len(command) <= VERBATIM_BYTES_MAX else sha256(command).digest()


class Ordering:
    def __init__(self, context: RaftContext) -> None:
        self._context = context
        self._pending = Pending(0)
        self._ordered: OrderedDict[bytes, int] = OrderedDict()
        """Log index of each fast path command in this term, by fingerprint. The oldest are evicted."""

    def begin(self, sets: Mapping[int, tuple[WitnessedCommand, ...]]) -> list[Entry]:
        """Return entries that replay the electors' witness `sets`, to be appended after the term's first entry."""
        context = self._context
        # The keys of inherited entries are unknown.
        self._pending = Pending(context.log.last)
        self._ordered = OrderedDict()
        replayed = self._to_replay(sets)
        entries = []
        index = context.log.last + 1
        for held in replayed:
            index += 1
            entries.append(Entry(context.term, index, COMMAND, held.command))
            self._pending.add(held.keys, index, context.commit)
            self._ordered[_fingerprint(held.command)] = index
        context.fast_index = index if replayed else 0
        return entries

    def _to_replay(self, sets: Mapping[int, tuple[WitnessedCommand, ...]]) -> list[WitnessedCommand]:
        """Order the witnessed commands for replay.

        Those held by enough voters of either configuration may have been decided, so they go first; they cannot conflict with each other.
        The rest were never acknowledged, and are replayed only to clear the witnesses.
        """
        members = self._context.members
        known: dict[bytes, WitnessedCommand] = {}
        certain: set[bytes] = set()
        for group in (members.voters, members.outgoing):
            responders = [voter for voter in group if voter in sets]
            count: dict[bytes, int] = {}
            for voter in responders:
                for held in sets[voter]:
                    known[held.command] = held
                    count[held.command] = count.get(held.command, 0) + 1
            threshold = witnessed(len(group), len(responders)) if group else 0
            certain.update([command for command, times in count.items() if times >= threshold])
        if not known:
            return []
        for entry in self._context.log.entries:
            # Already in the log, so it precedes all new entries whether or not it is committed.
            known.pop(entry.data, None)
        return [known[command] for command in sorted(known, key=lambda one: (one not in certain, one))]

    def note_proposed(self, keys: tuple[Keys | None, ...], first: int) -> None:
        """Record the keys of ordered path entries from index `first`, so that conflicting commands wait for them."""
        context = self._context
        if not keys:
            self._pending.barrier = context.log.last
            return
        for offset, entry_keys in enumerate(keys):
            self._pending.add(entry_keys, first + offset, context.commit)

    def on_record(self, message: FastRecord, open_to_new: bool) -> tuple[FastReply, bool]:
        """Return the reply to send once durable, and whether the log grew. `open_to_new` means that the leader accepts proposals."""
        context = self._context
        log = context.log
        settled = not context.members.outgoing and log.members_index <= context.commit and context.me in context.members.voters
        budget = context.config.max_uncommitted_bytes - log.bytes_after(context.commit)
        entries: list[Entry] = []
        answers = []
        for record in message.records:
            command = record.command
            known = self._index_of(command, record.number >= RELAYED)
            if known:
                answers.append(FastAnswer(record.number, accepted=False, index=known))
                continue
            budget -= len(command)
            if not open_to_new or budget < 0 or len(command) > context.config.max_command_bytes:
                answers.append(FastAnswer(record.number, accepted=False, index=0))
                continue
            index = log.last + len(entries) + 1
            accepted = settled and context.fast_open and not self._pending.conflicts(record.keys, context.commit)
            accepted = accepted and record.number < RELAYED and context.witness.accept(command, record.keys, context.now)
            entries.append(Entry(context.term, index, COMMAND, command))
            self._pending.add(record.keys, index, context.commit)
            self._remember_index(command, index)
            if accepted:
                # Every later read must see this command.
                context.fast_index = index
            answers.append(FastAnswer(record.number, accepted, index))
        if entries:
            log.extend(entries)
        return FastReply(context.term, log.members_index, tuple(answers)), bool(entries)

    def _remember_index(self, command: bytes, index: int) -> None:
        self._ordered[_fingerprint(command)] = index
        if len(self._ordered) > ORDERED_MAX:
            del self._ordered[next(iter(self._ordered))]

    def _index_of(self, command: bytes, scan_log: bool) -> int:
        """Return the command's log index, or 0 if unknown. `scan_log` searches the whole log."""
        known = self._ordered.get(_fingerprint(command), 0)
        if not known and scan_log:
            known = next((entry.index for entry in self._context.log.entries if entry.data == command), 0)
        return known


RELAYED = 1 << 52
"""Record numbers from here on mark a witness relaying a long-held command to learn whether it committed."""
