"""Adds epoch metadata to the protocol's persisted state and translates batch numbers.

A group that never switched adds nothing, so its log matches that of a replica without epochs.
"""

from collections import deque
from typing import Final

from msgspec.structs import replace

from agent.core.modes.end_tracker import EndTracker
from agent.core.modes.epoch import BYZANTINE, MARK, ORDERED, EpochState, StoredEpoch, decode_kept, encode_kept, first_term
from agent.core.replica.io import Persist
from agent.core.replica.log import Entry, HardState, Recovered

NO_BOUND: Final = 1 << 62


class EpochStorage:
    """`closed`: nothing more is taken the fast way in this epoch. `blank`: the state that it began with is still to be fetched. `dirty`:
    one of them is not written yet."""

    def __init__(self, recovered: Recovered, first: EpochState | None) -> None:
        kept = decode_kept(recovered.hard.extra, recovered.snapshot.members)
        if first is not None and not kept.state.number and not recovered.hard.extra:
            kept = StoredEpoch(first, False, b"")
        self.state = kept.state
        self.blank = kept.blank
        self.closed = kept.closed
        self.ends = EndTracker(kept.state.number + 1)
        self.hard = replace(recovered.hard, extra=kept.inner)
        self.dirty = not (self.is_plain or recovered.hard.extra.startswith(MARK))
        self.committed = recovered.hard.commit
        """The log was told that everything up to here is."""
        self._number = 0
        self._same = 0
        """Up to this number ours and the core's are the same."""
        self._sent: deque[tuple[int, int]] = deque()
        """Our number and the core's own of each of this core's batches that may not be durable."""
        self._wrapped: tuple[bytes, bytes] = (b"", b"")
        """What was wrapped last, and what it became."""

    @property
    def is_plain(self) -> bool:
        return not (self.state.number or self.state.mode != ORDERED or self.blank or self.closed)

    @property
    def is_same(self) -> bool:
        return self._same == self._number and not self.dirty

    def passed(self, effect: Persist) -> None:
        """The core's batch went to the log as it is."""
        self._number = self._same = effect.number
        if effect.hard is not None:
            self.hard = effect.hard
            self.committed = effect.hard.commit

    def close(self) -> None:
        self.closed = self.dirty = True
        self._wrapped = (b"", b"")

    def filled(self) -> None:
        """The state is here."""
        self.blank, self.dirty = False, True
        self._wrapped = (b"", b"")

    def begin(self, state: EpochState, blank: bool, index: int) -> None:
        """Another epoch; the log says that everything up to this index is committed. Nothing of the old core's is waited for."""
        self.state, self.blank, self.closed, self.dirty = state, blank, False, True
        self.hard = HardState(first_term(state), 0, index, b"")
        self.committed = index
        self.ends.begin(state.number + 1)
        self._sent.clear()
        self._same = 0
        self._wrapped = (b"", b"")

    def _commit_max(self) -> int:
        """What is beyond may yet be cut off, whatever the core makes of it."""
        if self.blank:
            return self.committed
        end = self.ends.first() if self.state.mode != BYZANTINE else 0
        return end - 1 if end else NO_BOUND

    def batch(self, effect: Persist) -> Persist:
        """The core's batch as the log is to have it."""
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
        """What is known now, for its own sake."""
        return self.batch(Persist(0, self.hard, entries))

    def stored(self, number: int) -> int:
        """The core's number of the last batch that is durable with ours of this number; 0: none that it waits for."""
        sent, inner = self._sent, min(number, self._same)
        while sent and sent[0][0] <= number:
            inner = sent.popleft()[1]
        return inner

    def _wrap(self, inner: bytes) -> bytes:
        if not self._wrapped[1] or self._wrapped[0] != inner:
            self._wrapped = (inner, encode_kept(StoredEpoch(self.state, self.blank, inner, self.closed)))
        return self._wrapped[1]
