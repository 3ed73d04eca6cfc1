"""Applies committed entries to the state machine in time slices and notifies waiters."""

import asyncio
import time
import traceback
from collections import deque
from collections.abc import Callable
from heapq import heappop, heappush
from typing import Final

import msgspec

from agent.consensus.interfaces import Job, Ready
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.registry import SnapshotError, UnknownCommand
from agent.consensus.replica.log import MEMBERS, Entry, Members, SnapshotMeta
from agent.consensus.stats import HostStats

SLICE_S: Final = 0.002
"""How long to apply entries before yielding to the event loop."""
ENTRIES_PER_CLOCK_CHECK: Final = 16
"""Entries applied between clock checks."""
_members: Final = msgspec.msgpack.Decoder(Members)


def account(error: Exception) -> str:
    """Describe why a member stopped. Data from a newer build is not a bug, so its message is used without a traceback."""
    return str(error) if isinstance(error, UnknownCommand | SnapshotError) else traceback.format_exc(limit=-6)


class Applier:
    """Calls `applied(index)` after each slice, and `failed(reason)` if the state machine raises."""

    def __init__(self, machine: Machine, stats: HostStats, applied: Callable[[int], None], failed: Callable[[str], None]) -> None:
        self.machine = machine
        self.index = 0
        """Index of the last applied entry."""
        self.term = 0
        """Term of the last applied entry."""
        self.members = Members()
        """The membership at `index`."""
        self.epoch = 0
        self.fresh_at = float("-inf")
        """Submission time of the last applied local command. Everything committed before then is also applied."""
        self.bytes_since = 0
        """Bytes of entries applied since the last snapshot."""
        self.watchers: list[Callable[[int], None]] = []
        """Called at the end of each slice, with the index. They must not raise or block."""
        self._stats = stats
        self._applied = applied
        self._failed = failed
        self._loop = asyncio.get_running_loop()
        self._batches: deque[tuple[Entry, ...]] = deque()
        self.on_mark: Callable[[int], None] = lambda index: None
        """Called at a mark, after all earlier entries and before any later ones are applied."""
        self.on_fault: Callable[[str], None] = lambda text: None
        """Receives exceptions raised by callbacks, which must not stop the replica."""
        self._at = 0
        """Position in the first batch."""
        self._marks: deque[tuple[Members | None, int]] = deque()
        """An empty batch is a mark. This holds the membership and epoch that begin at each one."""
        self._jobs: dict[int, tuple[int, Job]] = {}
        self._reads: list[tuple[int, int, list[Ready]]] = []
        self._order = 0
        self._scheduled = False
        self.halted = False
        """Set while a snapshot is being installed."""

    @property
    def queued(self) -> bool:
        return bool(self._batches)

    @property
    def waiting(self) -> int:
        """Commands that are in the log but not yet applied."""
        return len(self._jobs)

    def queue(self, entries: tuple[Entry, ...]) -> None:
        if entries:
            self._batches.append(entries)

    def mark(self, members: Members | None, epoch: int) -> None:
        """Call `on_mark` once everything queued so far is applied. Pass `members` and `epoch` if an epoch begins there."""
        self._batches.append(())
        self._marks.append((members, epoch))

    def expect(self, index: int, term: int, job: Job) -> None:
        """Resolve `job` when the entry at `index` is applied."""
        self._jobs[index] = (term, job)

    def when(self, index: int, reads: list[Ready]) -> None:
        """Call these once everything up to the index is applied."""
        if index <= self.index:
            self._complete_reads(reads)
        else:
            self._order += 1
            heappush(self._reads, (index, self._order, reads))

    def _complete_reads(self, reads: list[Ready]) -> None:
        for ready in reads:
            try:
                ready("", self.index)
            except Exception:
                self.on_fault(traceback.format_exc(limit=-4))

    def run(self) -> None:
        """Apply entries for one time slice, and schedule the rest."""
        if self._scheduled or self.halted or not self._batches:
            return
        before = self.index
        end_at = time.monotonic() + SLICE_S
        while self._batches:
            batch = self._batches[0]
            if not batch:
                self._batches.popleft()
                self._pass_mark()
                continue
            start = self._at
            until = min(start + ENTRIES_PER_CLOCK_CHECK, len(batch))
            self._apply(batch[start:until])
            if until == len(batch):
                self._batches.popleft()
                self._at = 0
            else:
                self._at = until
            if time.monotonic() >= end_at:
                break
        if self._batches:
            self._scheduled = True
            self._loop.call_soon(self._resume)
        if self.index != before:
            self.notify()

    def _pass_mark(self) -> None:
        members, epoch = self._marks.popleft()
        if members is not None:
            self.members, self.epoch = members, epoch
        self.on_mark(self.index)

    def _resume(self) -> None:
        self._scheduled = False
        try:
            self.run()
        except Exception as error:
            self._failed(account(error))

    def _apply(self, entries: tuple[Entry, ...]) -> None:
        machine_apply = self.machine.apply
        jobs = self._jobs
        now = time.monotonic()
        for entry in entries:
            index = entry.index
            if index <= self.index:
                continue  # already covered by a snapshot
            outcome = machine_apply(entry)
            self.index = index
            if entry.kind == MEMBERS:
                self.members = _members.decode(entry.data)
            self.bytes_since += len(entry.data)
            waiting = jobs.pop(index, None) if jobs else None
            if waiting is not None:
                term, job = waiting
                if term == entry.term and outcome is not None:
                    self._stats.commit_s.add(now - job.submitted_at)
                    self.fresh_at = job.submitted_at  # everything committed before its submission precedes it
                    try:
                        job.finish(outcome)
                    except Exception:
                        self.on_fault(traceback.format_exc(limit=-4))
                else:
                    job.fail("lost", 0)
        self.term = entries[-1].term
        self._stats.applied += len(entries)

    def notify(self) -> None:
        """Notify waiting reads and watchers of the applied index."""
        reads = self._reads
        while reads and reads[0][0] <= self.index:
            self._complete_reads(heappop(reads)[2])
        for watcher in self.watchers:
            try:
                watcher(self.index)
            except Exception:
                self.on_fault(traceback.format_exc(limit=-4))
        self._applied(self.index)

    def resume_from(self, meta: SnapshotMeta) -> None:
        """Resume from an installed snapshot. Commands that it covers fail with an unknown outcome."""
        self.index, self.term, self.members, self.epoch = meta.index, meta.term, meta.members, meta.epoch
        self.bytes_since = 0
        for index in [index for index in self._jobs if index <= self.index]:
            self._jobs.pop(index)[1].fail("unknown", 0)

    def stop(self) -> None:
        """Stop applying entries and fail all waiters."""
        self.halted = True
        self._batches.clear()
        self._marks.clear()
        jobs, self._jobs = self._jobs, {}
        for _, job in jobs.values():
            job.fail("unknown", 0)
        for _, _, reads in self._reads:
            for ready in reads:
                ready("stopped", 0)
        self._reads.clear()
