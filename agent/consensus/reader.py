"""Reads of the local state machine at a requested consistency level.

`linearizable` sees everything committed before the read (ReadIndex). `lease` gives the same guarantee under bounded clock drift,
without a round trip on the leader. `stale` sees everything committed up to `max_staleness_s` earlier and is usually local. A
completed read that started at time t proves the state machine fresh as of t.
"""

import asyncio
import time
from collections.abc import Callable
from math import inf
from typing import Final

from agent.consensus.host import Host
from agent.consensus.interfaces import Consistency, Ready

READS_MAX: Final = 50_000
"""Limit on pending reads."""
AGAIN: Final = frozenset(("not_leader", "lost", "transferring"))
POLL_S: Final = 0.02
REFRESH_S: Final = 10.0
"""How long background refreshes continue after the last stale read."""
IDLE_REFRESH_S: Final = 10.0
"""Interval between refreshes otherwise. Without them, an idle follower could not bound its staleness once the majority is lost."""


class _PendingRead:
    """A pending read."""

    __slots__ = ("deadline", "late", "lease", "ready", "started_at")

    def __init__(self, ready: Ready, consistency: Consistency, started_at: float, deadline: float) -> None:
        self.ready: Ready | None = ready
        self.lease = consistency == "lease"
        self.late = "stale" if consistency == "stale" else "timeout"
        """The failure reason to report at the deadline."""
        self.started_at = started_at
        self.deadline = deadline


class Reader:
    """`host()` returns the local replica, or None if there currently is none."""

    def __init__(self, host: Callable[[], Host | None]) -> None:
        self._host = host
        self._loop = asyncio.get_running_loop()
        self._waits: set[_PendingRead] = set()
        self._retries: list[_PendingRead] = []
        self._timer: asyncio.TimerHandle | None = None
        self.fresh_at = -inf
        """The state machine has all that was committed before this moment."""
        self._stale_until = -inf
        self._stale_s = 1.0
        self._idle_refresh_at = -inf
        self._refreshing: asyncio.TimerHandle | None = None
        self.counts: dict[str, int] = {}
        self.failed: dict[str, int] = {}

    def read(self, consistency: Consistency, ready: Ready, timeout_s: float, max_staleness_s: float = inf) -> None:
        """Call `ready` when the state machine may be read, or with a failure reason by the timeout.

        The reasons are `timeout`, `stale`, `busy` and `stopped`. Only a stale read may complete synchronously.
        """
        self.counts[consistency] = self.counts.get(consistency, 0) + 1
        host = self._host()
        now = time.monotonic()
        if consistency == "stale":
            self._keep_fresh(now, max_staleness_s)
            if host is not None and now - max(self.fresh_at, host.applier.fresh_at) <= max_staleness_s:
                ready("", host.applier.index)
                return
        if len(self._waits) >= READS_MAX:
            self.failed["busy"] = self.failed.get("busy", 0) + 1
            self._loop.call_soon(ready, "busy", 0)
            return
        wait = _PendingRead(ready, consistency, now, now + timeout_s)
        self._waits.add(wait)
        self._submit(wait)
        if self._timer is None:
            self._timer = self._loop.call_later(POLL_S, self._poll)

    def age_s(self) -> float:
        """Return an upper bound on the state machine's staleness, or infinity if unknown."""
        host = self._host()
        return time.monotonic() - (self.fresh_at if host is None else max(self.fresh_at, host.applier.fresh_at))

    def _submit(self, wait: _PendingRead) -> None:
        host = self._host()
        if host is None or host.broken:
            self._retries.append(wait)
            return
        host.read(lambda reason, index: self._on_result(wait, reason, index), lease=wait.lease)

    def _on_result(self, wait: _PendingRead, reason: str, index: int) -> None:
        if wait.ready is None:
            return
        if reason in AGAIN:
            self._retries.append(wait)
            return
        if not reason:
            self.fresh_at = max(self.fresh_at, wait.started_at)
        self._end(wait, reason, index)

    def _end(self, wait: _PendingRead, reason: str, index: int) -> None:
        self._waits.discard(wait)
        ready, wait.ready = wait.ready, None
        if ready is not None:
            if reason:
                self.failed[reason] = self.failed.get(reason, 0) + 1
            ready(reason, index)

    def _poll(self) -> None:
        self._timer = None
        now = time.monotonic()
        retries, self._retries = self._retries, []
        for wait in retries:
            if wait.deadline > now:
                self._submit(wait)
        for wait in [wait for wait in self._waits if wait.deadline <= now]:
            self._end(wait, wait.late, 0)
        if self._waits:
            self._timer = self._loop.call_later(POLL_S, self._poll)

    # -- bounded staleness

    def refresh_if_idle(self) -> None:
        now = time.monotonic()
        host = self._host()
        if host is not None and host.leader and now >= self._idle_refresh_at and self.age_s() >= IDLE_REFRESH_S:
            self._idle_refresh_at = now + 1.0
            host.read(lambda reason, index: self._refreshed(now, reason))

    def _keep_fresh(self, now: float, max_staleness_s: float) -> None:
        if max_staleness_s == inf:
            return
        self._stale_until = now + REFRESH_S
        self._stale_s = max_staleness_s
        if self._refreshing is None:
            self._refreshing = self._loop.call_later(0.0, self._refresh)

    def _refresh(self) -> None:
        self._refreshing = None
        now = time.monotonic()
        host = self._host()
        if now > self._stale_until:
            return
        if host is not None and not host.broken:
            host.read(lambda reason, index: self._refreshed(now, reason))
        self._refreshing = self._loop.call_later(min(max(self._stale_s / 3.0, 0.05), 1.0), self._refresh)

    def _refreshed(self, started_at: float, reason: str) -> None:
        if not reason:
            self.fresh_at = max(self.fresh_at, started_at)

    def stop(self) -> None:
        for timer in (self._timer, self._refreshing):
            if timer is not None:
                timer.cancel()
        for wait in list(self._waits):
            self._end(wait, "stopped", 0)
