"""Reads of the local copy of the global state, and tracking of its freshness.

Linearizable: the global group commits a mark after the read starts, and the read waits until the local copy has applied it.
Concurrent reads share a mark. ReadIndex and leases are unsafe here (`agent.consensus.hierarchy.core.representative`), so `lease` does
the same.

Stale: served locally if the copy is known to hold everything committed up to `max_staleness` ago, otherwise through a mark. The
region's representative commits marks periodically, more often while such reads arrive. Other agents ask it which index was fresh at
what time.
"""

import asyncio
import time
from math import inf
from typing import Final, Protocol

from agent.consensus.hierarchy.core.commands import Mark
from agent.consensus.interfaces import Done, Ready
from agent.consensus.machine.envelope import encode_command
from agent.consensus.machine.outcome import Outcome

MARK: Final = encode_command(Mark())
READS_MAX: Final = 20_000
"""Limit on pending reads."""
MARKS_MAX: Final = 4
"""Marks in flight. Further reads share the next one."""
POLL_S: Final = 0.02
WANTED_S: Final = 10.0
"""How long frequent refreshes continue after the last bounded-staleness read."""


class Group(Protocol):
    """The global group operations that the reader needs."""

    def applied(self) -> int:
        """Return the local copy's applied index, or 0 if it is empty or absent."""

    def submit(self, command: bytes, done: Done, timeout_s: float = 0.0, *, safe: bool = False) -> None: ...


class _PendingRead:
    __slots__ = ("deadline", "index", "ready", "stale")

    def __init__(self, ready: Ready, deadline: float, stale: bool) -> None:
        self.ready: Ready | None = ready
        self.deadline = deadline
        self.stale = stale
        self.index = -1


class GlobalReader:
    def __init__(self, group: Group) -> None:
        self._group = group
        self._loop = asyncio.get_running_loop()
        self._next: list[_PendingRead] = []
        """Reads waiting for the next mark."""
        self._waits: set[_PendingRead] = set()
        self._marking = 0
        self._scheduled = False
        self._timer: asyncio.TimerHandle | None = None
        self._proofs: list[tuple[int, float]] = []
        """(index, time) pairs. Once the copy reaches the index, it has everything committed by that time."""
        self.fresh_at = -inf
        self.wanted_until = -inf
        """Until when to refresh the copy for bounded-staleness reads."""
        self.marks = 0
        self.counts: dict[str, int] = {}
        self.failed: dict[str, int] = {}

    def read(self, consistency: str, ready: Ready, timeout_s: float, max_staleness_s: float = inf) -> None:
        """Call `ready` when the copy may be read, or with a failure reason. Only a stale read may complete synchronously."""
        self.counts[consistency] = self.counts.get(consistency, 0) + 1
        stale = consistency == "stale"
        if stale and self._try_local_read(ready, max_staleness_s):
            return
        if len(self._waits) >= READS_MAX:
            self._fail("busy")
            self._loop.call_soon(ready, "busy", 0)
            return
        wait = _PendingRead(ready, time.monotonic() + timeout_s, stale)
        self._waits.add(wait)
        self._next.append(wait)
        self._mark_soon()
        if self._timer is None:
            self._timer = self._loop.call_later(POLL_S, self._expire)

    def _try_local_read(self, ready: Ready, max_staleness_s: float) -> bool:
        """Complete a stale read from the current copy if possible, and return whether it was completed."""
        if max_staleness_s < inf:
            self.wanted_until = time.monotonic() + WANTED_S
        applied = self._group.applied()
        if applied <= 0:
            self._fail("no_copy")
            ready("no_copy", 0)
        elif self.age_s() <= max_staleness_s:
            ready("", applied)
        else:
            return False
        return True

    def _fail(self, reason: str) -> None:
        self.failed[reason] = self.failed.get(reason, 0) + 1

    # -- marks

    def _mark_soon(self) -> None:
        if not self._scheduled and self._marking < MARKS_MAX:
            self._scheduled = True
            self._loop.call_soon(self._mark_for_reads)

    def _mark_for_reads(self) -> None:
        self._scheduled = False
        waits, self._next = self._next, []
        waits = [wait for wait in waits if wait.ready is not None]
        if not waits:
            return
        self._marking += 1
        longest_s = max(wait.deadline for wait in waits) - time.monotonic()

        def marked(reason: str, index: int) -> None:
            self._marking -= 1
            for wait in waits:
                if reason:
                    self._end(wait, reason, 0)
                else:
                    wait.index = index
            self.on_applied()
            if self._next:
                self._mark_soon()

        self.mark(marked, max(longest_s, 0.1))

    def mark(self, callback: Ready, timeout_s: float) -> None:
        """Commit a mark, then call `callback` with ("", index) or (reason, 0)."""
        submitted_at = time.monotonic()
        self.marks += 1

        def done(reason: str, outcome: Outcome | None) -> None:
            if reason or outcome is None or outcome.error or not isinstance(outcome.value, int):
                callback("timeout" if reason == "unknown" else reason or "timeout", 0)
            else:
                self.prove(outcome.value, submitted_at)
                callback("", outcome.value)

        self._group.submit(MARK, done, timeout_s, safe=True)

    # -- freshness

    def prove(self, index: int, when: float) -> None:
        """Record that the global log up to `index` includes everything committed by the monotonic time `when`."""
        if when > self.fresh_at:
            self._proofs.append((index, when))
            self.on_applied()

    def age_s(self) -> float:
        """Return an upper bound on the copy's staleness, or infinity if unknown."""
        return time.monotonic() - self.fresh_at

    def on_applied(self) -> None:
        """Update freshness and complete reads after the copy may have advanced."""
        applied = self._group.applied()
        if self._proofs:
            for index, when in self._proofs:
                if index <= applied:
                    self.fresh_at = max(self.fresh_at, when)
            self._proofs = [proof for proof in self._proofs if proof[0] > applied][-64:]
        if self._waits:
            for wait in [wait for wait in self._waits if 0 <= wait.index <= applied]:
                self._end(wait, "", applied)

    # -- completing reads

    def _end(self, wait: _PendingRead, reason: str, index: int) -> None:
        self._waits.discard(wait)
        ready, wait.ready = wait.ready, None
        if ready is not None:
            if reason:
                reason = "stale" if wait.stale else reason
                self._fail(reason)
            ready(reason, index)

    def _expire(self) -> None:
        self._timer = None
        now = time.monotonic()
        for wait in [wait for wait in self._waits if wait.deadline <= now]:
            self._end(wait, "timeout", 0)
        if self._waits:
            self._timer = self._loop.call_later(POLL_S, self._expire)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for wait in list(self._waits):
            self._end(wait, "stopped", 0)
