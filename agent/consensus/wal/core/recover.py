"""Rebuilds a replica's state from the newest valid snapshot and the segments.

A batch replaces all entries from its first index on. A mark records a snapshot position; if the log has a different entry there, or
none, the log restarts after it.
"""

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from agent.consensus.replica.log import Entry, HardState, Recovered, SnapshotMeta
from agent.consensus.wal.core import records, snapshot
from agent.consensus.wal.core.disk import Disk, segment_name, segment_sequence, snapshot_place
from agent.consensus.wal.core.errors import WalCorrupt
from agent.consensus.wal.core.records import BATCH, MARK, Batch, EntryPosition, Head
from agent.consensus.wal.core.segment import SegmentReader

NO_SNAPSHOT: Final = SnapshotMeta()
UNKNOWN_TERM: Final = -1


class SegmentInfo(Struct, frozen=True, gc=False):
    """A segment of the log. `before` is the log's last entry when the segment was created."""

    sequence: int
    before: EntryPosition
    size: int


class Recovery(Struct, frozen=True):
    """The result of recovery.

    `sequence`, `salt`, `end` and `crc` give the append position in the last segment. `restart` means that the entries did not reach the
    snapshot, so a mark must be written first. `leftovers` are obsolete files.
    """

    me: int
    recovered: Recovered
    snapshots: tuple[SnapshotMeta, ...]
    segments: tuple[SegmentInfo, ...]
    sequence: int
    salt: int
    end: int
    crc: int
    size: int
    cut_bytes: int
    restart: bool
    leftovers: tuple[str, ...]
    bad_snapshots: tuple[snapshot.Verdict, ...]


class RebuiltLog:
    """The log state, built by replaying records."""

    def __init__(self) -> None:
        self.hard = HardState()
        self.base = EntryPosition()
        """Index and term just before the first of `entries`."""
        self.entries: list[Entry] = []
        self._marked = 0
        """A snapshot mark covers entries up to this index, so they can never be replaced."""
        self._possible_restart: EntryPosition | None = None
        """A mark after which the log may have restarted."""

    @property
    def last(self) -> EntryPosition:
        """Index and term of the last entry."""
        return EntryPosition(self.entries[-1].index, self.entries[-1].term) if self.entries else self.base

    def begin(self, head: Head) -> None:
        """Initialize from the first segment's header, which summarizes the deleted segments."""
        self.hard, self.base = head.hard, head.last

    def batch(self, batch: Batch) -> str:
        """Apply a batch. Return an error description, or an empty string."""
        committed = max(self.hard.commit, self._marked)
        if batch.hard is not None:
            self.hard = batch.hard
        if not batch.entries:
            return ""
        self._possible_restart = None
        first = batch.entries[0].index
        if first > self.last.index + 1:
            return f"index {first} after {self.last.index}"
        if first <= committed:
            return f"index {first}, which was committed before"
        if first <= self.base.index:
            # The batch overwrites uncommitted entries in a segment that has since been deleted.
            self.base, self.entries = EntryPosition(first - 1, UNKNOWN_TERM), []
        for number, entry in enumerate(batch.entries):
            if entry.index != first + number:
                return f"index {entry.index} after {first + number - 1}"
        del self.entries[first - self.base.index - 1 :]
        self.entries.extend(batch.entries)
        return ""

    def mark(self, place: EntryPosition) -> bool:
        """Apply a snapshot mark. Return False if the log restarts after it."""
        if place.index <= self.base.index:
            self._possible_restart = place
            return True
        position = place.index - self.base.index - 1
        if position < len(self.entries) and self.entries[position].term == place.term:
            return True
        self.entries.clear()
        self.base = place
        self._marked = place.index
        return False

    def continue_at(self, last: EntryPosition) -> bool:
        """Move on to a segment whose header names `last`. Return whether it continues this log.

        If a mark's entry was in a deleted segment, only this header reveals that the entry differed and the log restarted there.
        """
        if last == self._possible_restart:
            self.entries.clear()
            self.base = last
            self._marked = last.index
        return last == self.last

    def trim(self, place: EntryPosition) -> None:
        """Drop the entries up to `place`, which must be in the log."""
        del self.entries[: place.index - self.base.index]
        self.base = place


def recover(disk: Disk, group: str) -> Recovery | None:
    """Read the whole directory without modifying it. Return None if it has no log. Raises WalCorrupt or OSError."""
    names = disk.names()
    verdicts = [snapshot.verify(disk, name) for name in sorted(filter(snapshot_place, names), reverse=True)]
    for verdict in verdicts:
        if verdict.meta is not None and verdict.group != group:
            raise WalCorrupt("group", verdict.name, verdict.meta.size, f"group {verdict.group!r}", f"group {group!r}")
    good = [verdict.meta for verdict in verdicts if verdict.meta is not None]
    bad = tuple(verdict for verdict in verdicts if verdict.meta is None)
    newest = good[0] if good else NO_SNAPSHOT
    sequences = sorted(number for number in map(segment_sequence, names) if number is not None)
    if not sequences:
        if verdicts:
            raise WalCorrupt("no_log", verdicts[0].name, 0, "a snapshot alone", "segments of the log beside it")
        return None
    run = _last_run(sequences)
    rebuilt, infos, reader, me = _read_run(disk, group, run)
    reached = _rebase_on_snapshot(rebuilt, newest, infos[0], bad, missing=len(run) < len(sequences))
    hard = rebuilt.hard
    if hard.commit > rebuilt.last.index:
        found = f"commit index {hard.commit} with a log that ends at {rebuilt.last.index}"
        raise WalCorrupt("commit", reader.name, reader.end, found, "a log that reaches what it says is committed")
    if hard.commit < newest.index:
        hard = HardState(hard.term, hard.vote, newest.index, hard.extra)
    return Recovery(
        me=me,
        recovered=Recovered(hard, newest, tuple(rebuilt.entries)),
        snapshots=tuple(good),
        segments=tuple(infos),
        sequence=run[-1],
        salt=reader.salt,
        end=reader.end,
        crc=reader.crc,
        size=infos[-1].size,
        cut_bytes=reader.cut_bytes,
        restart=not reached,
        leftovers=tuple(segment_name(number) for number in sequences[: -len(run)]),
        bad_snapshots=bad,
    )


def _last_run(sequences: Sequence[int]) -> list[int]:
    """Return the last contiguous run of segments.

    Segments before a gap are left from an interrupted deletion. If a needed segment is missing instead, `_rebase_on_snapshot` detects it.
    """
    run = [sequences[-1]]
    for number in reversed(sequences[:-1]):
        if number != run[-1] - 1:
            break
        run.append(number)
    return run[::-1]


def _read_run(disk: Disk, group: str, run: list[int]) -> tuple[RebuiltLog, list[SegmentInfo], SegmentReader, int]:
    rebuilt = RebuiltLog()
    infos: list[SegmentInfo] = []
    me = crc = 0
    for number in run:
        name = segment_name(number)
        size = disk.size(name)
        reader = SegmentReader(name, disk.read(name, 0, size), last=number == run[-1])
        head = reader.head
        if head.group != group:
            raise WalCorrupt("group", name, 0, f"group {head.group!r}", f"group {group!r}")
        if head.sequence != number:
            raise WalCorrupt("head", name, 0, f"sequence {head.sequence}", f"sequence {number}, as the name says")
        if not infos:
            rebuilt.begin(head)
            me = head.me
        elif head.me != me:
            raise WalCorrupt("member", name, 0, f"member {head.me}", f"member {me}, as in the segment before")
        elif head.previous != crc:
            raise WalCorrupt("chain", name, 0, f"a segment after {head.previous:08x}", f"one after {crc:08x}")
        elif not rebuilt.continue_at(head.last):
            raise WalCorrupt("gap", name, 0, f"a segment after entry {head.last.index}", f"one after entry {rebuilt.last.index}")
        infos.append(SegmentInfo(number, head.last, size))
        _apply(reader, rebuilt)
        crc = reader.crc
    return rebuilt, infos, reader, me


def _apply(reader: SegmentReader, rebuilt: RebuiltLog) -> None:
    for offset, frame in reader.records():
        try:
            record = records.decode(frame.kind, frame.payload)
        except ValueError as error:
            raise WalCorrupt("undecodable", reader.name, offset, str(error), "a batch or a mark") from error
        if isinstance(record, Batch):
            problem = rebuilt.batch(record)
            if problem:
                raise WalCorrupt("gap", reader.name, offset, problem, "entries that follow the log or replace its end")
        elif isinstance(record, EntryPosition) and frame.kind == MARK:
            rebuilt.mark(record)
        else:
            raise WalCorrupt("undecodable", reader.name, offset, f"a record of kind {frame.kind}", f"kind {BATCH} or {MARK}")


def _rebase_on_snapshot(
    rebuilt: RebuiltLog, newest: SnapshotMeta, first: SegmentInfo, bad: tuple[snapshot.Verdict, ...], missing: bool
) -> bool:
    """Rebase the log on the newest valid snapshot and return whether the log reaches it. Raises WalCorrupt on a gap between them."""
    place = EntryPosition(newest.index, newest.term)
    if rebuilt.base.index > newest.index:
        if bad:
            raise WalCorrupt("snapshot", bad[0].name, 0, bad[0].why, f"a good snapshot at index {rebuilt.base.index} or later")
        name = segment_name(first.sequence)
        found = f"entries from {rebuilt.base.index + 1} on, and a snapshot at {newest.index}"
        raise WalCorrupt("missing_segment" if missing else "snapshot", name, 0, found, "entries that follow the newest snapshot")
    if rebuilt.base.index == newest.index and rebuilt.base.term not in (newest.term, UNKNOWN_TERM):
        found = f"term {newest.term} at index {newest.index}"
        raise WalCorrupt("snapshot", segment_name(first.sequence), 0, found, f"term {rebuilt.base.term}, which the log says it is of")
    reached = rebuilt.mark(place)
    if reached:
        rebuilt.trim(place)
    return reached
