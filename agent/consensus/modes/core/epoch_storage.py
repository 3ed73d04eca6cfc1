"""Adds epoch metadata to the protocol's persisted state and translates batch numbers.

A group that never switched adds nothing, so its log matches that of a replica without epochs.
"""

from collections import deque
from typing import Final

from msgspec.structs import replace

from agent.consensus.modes.core.epoch import (
    BYZANTINE,
    MARK,
    ORDERED,
    EpochState,
    StoredEpoch,
    decode_epoch,
    decode_kept,
    encode_kept,
    first_term,
)
from agent.consensus.replica.io import Persist
from agent.consensus.replica.log import EPOCH, MEMBERS, Entry, HardState, Recovered

NO_BOUND: Final = 1 << 62


class EndTracker:
    """Tracks undelivered log entries that may end the epoch or change its members. `number` is the number of the next epoch."""

    def __init__(self, number: int) -> None:
        self.number = number
        self._found: list[tuple[int, bool]] = []
        """(index, whether the entry only closes the fast path)."""
        self._members: list[int] = []

    def __bool__(self) -> bool:
        return bool(self._found or self._members)

    def write(self, entries: tuple[Entry, ...]) -> None:
        """Track written entries, which replace existing ones from their first index on."""
        if self:
            first = entries[0].index
            self._found = [item for item in self._found if item[0] < first]
            self._members = [index for index in self._members if index < first]
        for entry in entries:
            if entry.kind == MEMBERS:
                self._members.append(entry.index)
            elif entry.kind == EPOCH:
                epoch = decode_epoch(entry.data)
                if epoch is not None and epoch.number == self.number:
                    self._found.append((entry.index, epoch.close))

    def delivered(self, index: int) -> None:
        if self:
            self._found = [item for item in self._found if item[0] > index]
            self._members = [item for item in self._members if item > index]

    def has_any(self, *, closing_too: bool) -> bool:
        return any(closing_too or not closing for _, closing in self._found)

    def first(self) -> int:
        """Return the index of the first entry that ends the epoch rather than just the fast path, or 0."""
        return next((index for index, closing in self._found if not closing), 0) if self._found else 0

    def begin(self, number: int) -> None:
        """Reset for a new epoch."""
        self.number = number
        self._found.clear()
        self._members.clear()


class EpochStorage:
    """Wraps a core's writes with the current epoch.

    `closed` means that the fast path is closed, `blank` that the initial state must still be fetched, and `dirty` that a change is not yet
    written.
    """

    def __init__(self, recovered: Recovered, first: EpochState | None) -> None:
        stored = decode_kept(recovered.hard.extra, recovered.snapshot.members)
        if first is not None and not stored.state.number and not recovered.hard.extra:
            stored = StoredEpoch(first, blank=False, inner=b"")
        self.state = stored.state
        self.blank = stored.blank
        self.closed = stored.closed
        self.ends = EndTracker(stored.state.number + 1)
        self.hard = replace(recovered.hard, extra=stored.inner)
        self.dirty = not (self.is_plain or recovered.hard.extra.startswith(MARK))
        self.committed = recovered.hard.commit
        """The commit index last written to the log."""
        self._number = 0
        self._same = 0
        """Batch numbers up to this one are the same for the log and the core."""
        self._sent: deque[tuple[int, int]] = deque()
        """(log batch number, core batch number) of the current core's in-flight writes."""
        self._wrapped: tuple[bytes, bytes] = (b"", b"")
        """The last input and output of `_wrap`."""

    @property
    def is_plain(self) -> bool:
        return not (self.state.number or self.state.mode != ORDERED or self.blank or self.closed)

    @property
    def is_same(self) -> bool:
        return self._same == self._number and not self.dirty

    def passed(self, effect: Persist) -> None:
        """Record a core batch that went to the log unchanged."""
        self._number = self._same = effect.number
        if effect.hard is not None:
            self.hard = effect.hard
            self.committed = effect.hard.commit

    def close(self) -> None:
        self.closed = self.dirty = True
        self._wrapped = (b"", b"")

    def filled(self) -> None:
        """Record that the initial state has been fetched."""
        self.blank, self.dirty = False, True
        self._wrapped = (b"", b"")

    def begin(self, state: EpochState, blank: bool, index: int) -> None:
        """Start a new epoch with commit index `index`, and stop tracking the old core's writes."""
        self.state, self.blank, self.closed, self.dirty = state, blank, False, True
        self.hard = HardState(first_term(state), 0, index, b"")
        self.committed = index
        self.ends.begin(state.number + 1)
        self._sent.clear()
        self._same = 0
        self._wrapped = (b"", b"")

    def _commit_max(self) -> int:
        """Return the highest commit index that may be persisted. Later entries can still be truncated even if the core committed them."""
        if self.blank:
            return self.committed
        end = self.ends.first() if self.state.mode != BYZANTINE else 0
        return end - 1 if end else NO_BOUND

    def batch(self, effect: Persist) -> Persist:
        """Translate a core batch for the log."""
        if effect.entries:
            self.ends.write(effect.entries)
        self._number += 1
        number, hard = self._number, effect.hard
        if number == effect.number == self._same + 1:
            self._same = number
        elif effect.number:
            self._sent.append((number, effect.number))
        if hard is not None:
            self.hard = hard
        elif self.dirty:
            hard = self.hard
        if hard is not None:
            self.dirty, commit_max = False, self._commit_max()
            if not self.is_plain:
                hard = HardState(hard.term, hard.vote, min(hard.commit, commit_max), self._wrap(hard.extra))
            elif hard.commit > commit_max:
                hard = HardState(hard.term, hard.vote, commit_max, hard.extra)
            self.committed = hard.commit
        if hard is effect.hard and number == effect.number:
            return effect
        return Persist(number, hard, effect.entries, effect.sync)

    def note(self, entries: tuple[Entry, ...] = ()) -> Persist:
        """Return a batch that persists the current metadata without a request from the core."""
        return self.batch(Persist(0, self.hard, entries))

    def stored(self, number: int) -> int:
        """Translate a durable log batch number to the core's, or return 0 if the core awaits none."""
        sent, inner = self._sent, min(number, self._same)
        while sent and sent[0][0] <= number:
            inner = sent.popleft()[1]
        return inner

    def _wrap(self, inner: bytes) -> bytes:
        if not self._wrapped[1] or self._wrapped[0] != inner:
            self._wrapped = (inner, encode_kept(StoredEpoch(self.state, self.blank, inner, self.closed)))
        return self._wrapped[1]
