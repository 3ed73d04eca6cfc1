"""The in-memory log since the last compaction, with its durable index and membership entries.

`ends` holds cumulative command sizes, so sizing a batch is a search and counting uncommitted bytes is a subtraction.
"""

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence
from itertools import accumulate
from typing import Final

import msgspec

from agent.consensus.replica.log import MEMBERS, Entry, Members, Recovered, SnapshotMeta

members_decoder = msgspec.msgpack.Decoder(Members)

FREED_MAX: Final = 512
"""Entries freed per step. Freeing the 100,000 that a snapshot covers at once takes 20 ms."""


class RaftLog:
    """Holds the entries in (`offset`, `last`]. `offset_term` is the term at `offset`, and `stable` is the last durable index."""

    def __init__(self, recovered: Recovered) -> None:
        self.snapshot = recovered.snapshot
        """The newest local snapshot."""
        self.offset = recovered.snapshot.index
        self.offset_term = recovered.snapshot.term
        self.last = self.offset
        self.entries: list[Entry] = []
        self.ends: list[int] = []
        self.dropped_bytes = 0
        self.forgotten: list[Entry] = []
        """Entries dropped by `compact`, which the core frees a few per step."""
        self.configs: list[tuple[int, Members]] = [(self.offset, recovered.snapshot.members)]
        self.writing: deque[tuple[int, int]] = deque()
        """In-flight writes, as (number, last index that the write makes durable)."""
        if recovered.entries:
            self.extend(recovered.entries)
        self.stable = self.last
        self.unsaved = self.last + 1
        """The first index not yet included in a `Persist`."""

    @property
    def last_term(self) -> int:
        return self.entries[-1].term if self.entries else self.offset_term

    @property
    def members_index(self) -> int:
        return self.configs[-1][0]

    def term(self, index: int) -> int:
        """Return the term at `index`, or 0 if the entry is not held. No entry has term 0."""
        position = index - self.offset - 1
        if 0 <= position < len(self.entries):
            return self.entries[position].term
        return self.offset_term if position == -1 else 0

    def bytes_after(self, index: int) -> int:
        """Return the total size of the commands after `index`."""
        if not self.ends:
            return 0
        position = index - self.offset
        before = self.dropped_bytes if position <= 0 else self.ends[position - 1]
        return self.ends[-1] - before

    def between(self, after: int, last: int) -> tuple[Entry, ...]:
        """The entries with indices in (after, last]."""
        return tuple(self.entries[after - self.offset : last - self.offset])

    def batch(self, first: int, bytes_max: int) -> tuple[Entry, ...]:
        """Return entries from `first` up to `bytes_max` in total, but at least one if any exist."""
        position = first - self.offset - 1
        assert position >= 0, "compacted"
        if position >= len(self.entries):
            return ()
        before = self.ends[position - 1] if position else self.dropped_bytes
        stop = max(bisect_right(self.ends, before + bytes_max, position), position + 1)
        return tuple(self.entries[position:stop])

    def batch_bytes(self, first: int, last: int) -> int:
        """Return the total size of the commands from `first` to `last`, inclusive."""
        position = first - self.offset - 2
        before = self.ends[position] if position >= 0 else self.dropped_bytes
        return self.ends[last - self.offset - 1] - before

    def extend(self, entries: Sequence[Entry]) -> None:
        """Append entries, which must directly follow the last one."""
        total = self.ends[-1] if self.ends else self.dropped_bytes
        assert entries[0].index == self.last + 1, "a gap"
        self.entries.extend(entries)
        self.last += len(entries)
        ends = accumulate([len(entry.data) for entry in entries], initial=total)
        next(ends)
        self.ends.extend(ends)
        for entry in entries:
            if entry.kind == MEMBERS:
                self.configs.append((entry.index, members_decoder.decode(entry.data)))

    def cut(self, index: int) -> None:
        """Truncate the entries after `index`, which conflict with the leader's log."""
        del self.entries[index - self.offset :]
        del self.ends[index - self.offset :]
        self.last = index
        while self.configs[-1][0] > index:
            self.configs.pop()
        self.stable = min(self.stable, index)
        self.unsaved = min(self.unsaved, index + 1)
        # In-flight writes of truncated entries must not mark their replacements as durable (the ABA problem).
        self.writing = deque((number, min(last, index)) for number, last in self.writing)

    def saved(self, number: int) -> None:
        """Assign all unsaved entries to write `number`."""
        self.writing.append((number, self.last))
        self.unsaved = self.last + 1

    def stored(self, number: int) -> None:
        while self.writing and self.writing[0][0] <= number:
            self.stable = max(self.stable, self.writing.popleft()[1])

    def compact(self, index: int) -> None:
        """Drop the entries up to `index`, which a snapshot covers."""
        count = index - self.offset
        if count <= 0:
            return
        self.offset_term = self.term(index)
        self.dropped_bytes = self.ends[count - 1]
        if count > FREED_MAX:
            self.forgotten = self.entries[:count]
        del self.entries[:count]
        del self.ends[:count]
        self.offset = index
        while len(self.configs) > 1 and self.configs[1][0] <= index:
            del self.configs[0]

    def restore(self, meta: SnapshotMeta) -> None:
        """Reset the log to start after a received snapshot."""
        self.snapshot = meta
        self.offset, self.offset_term = meta.index, meta.term
        self.last = meta.index
        self.entries, self.ends = [], []
        self.configs = [(meta.index, meta.members)]
        self.stable = meta.index
        self.unsaved = meta.index + 1
        self.writing = deque((number, meta.index) for number, _ in self.writing)

    def is_as_new(self, last_index: int, last_term: int) -> bool:
        """Whether a log with the given last entry is at least as up to date as this one (3.6.1)."""
        return last_term > self.last_term or (last_term == self.last_term and last_index >= self.last)

    def conflict(self, index: int, term: int) -> tuple[int, int]:
        """The highest index not above `index` whose term is not above `term`, and its term (0 where it is not known here)."""
        while index > self.offset and self.term(index) > term:
            index -= 1
        return index, self.term(index)

    def compaction_point(self, index: int, entries_max: int, bytes_max: int) -> int:
        """Return the index to compact to for a snapshot at `index`, retaining the given margins."""
        floor = max(index - entries_max, self.offset)
        if self.offset < index:
            total = self.ends[index - self.offset - 1]
            if total - bytes_max > self.dropped_bytes:
                floor = max(floor, self.offset + bisect_right(self.ends, total - bytes_max))
        return min(floor, index)
