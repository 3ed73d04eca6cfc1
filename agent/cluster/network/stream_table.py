"""A gateway's open connections: their limits, and their share of each tick."""

from collections import defaultdict, deque
from collections.abc import Callable
from time import monotonic
from typing import Final

from agent.cluster.network.core.limits import GatewayLimits
from agent.cluster.network.core.windows import window_ceiling
from agent.cluster.network.router import Router
from agent.cluster.network.stream import Stream
from agent.runtime.log import Logger

SWEEP_MIN: Final = 125
SWEEP_TICKS_MAX: Final = 40
"""Each tick visits `SWEEP_MIN` connections, or as many as it takes to visit all within this many ticks. That is 10 s, a third of the
silence after which the other end gives up."""


class StreamTable:
    def __init__(self, router: Router, limits: Callable[[], GatewayLimits], log: Logger) -> None:
        self.router = router
        self.limits = limits
        self.by_id: dict[int, Stream] = {}
        self.by_tunnel: defaultdict[str, set[Stream]] = defaultdict(set)
        self.by_export: defaultdict[str, set[Stream]] = defaultdict(set)
        self.accepted: dict[tuple[str, int], Stream] = {}
        """The servers' ends, by the client's region and stream ID."""
        self.active: set[Stream] = set()
        self.failures = 0
        self.last_failure: tuple[float, str] | None = None
        self._log = log
        self._unswept: deque[int] = deque()

    def __len__(self) -> int:
        return len(self.by_id)

    def all(self) -> list[Stream]:
        return list(self.by_id.values())

    def has_room(self, group: set[Stream]) -> bool:
        """Whether a tunnel or an export with these connections may have another."""
        return self.limits().admits(len(group), len(self.by_id))

    def add(self, stream: Stream) -> None:
        self.by_id[stream.id] = stream
        self._group(stream).add(stream)
        if not stream.tunnel:
            self.accepted[stream.route.region, stream.remote_id] = stream

    def forget(self, stream: Stream, reason: str) -> None:
        del self.by_id[stream.id]
        self._group(stream).discard(stream)
        self.active.discard(stream)
        if not stream.tunnel:
            self.accepted.pop((stream.route.region, stream.remote_id), None)
        if reason:
            self.failures += 1
            self.last_failure = monotonic(), f"{stream.tunnel or stream.export} ({stream.route.region}): {reason}"
            self._log.warning("network_connection_failed", region=stream.route.region, export=stream.export, text=reason)

    def _group(self, stream: Stream) -> set[Stream]:
        return self.by_tunnel[stream.tunnel] if stream.tunnel else self.by_export[stream.export]

    def tick(self, now: float) -> None:
        for stream in self.active | self._next_to_sweep():
            stream.tick(now)
        self._limit_unread_data()

    def _next_to_sweep(self) -> set[Stream]:
        if not self._unswept:
            self._unswept.extend(self.by_id)
        count = min(max(SWEEP_MIN, len(self.by_id) // SWEEP_TICKS_MAX + 1), len(self._unswept))
        found = (self.by_id.get(self._unswept.popleft()) for _ in range(count))
        return {stream for stream in found if stream is not None}

    def _limit_unread_data(self) -> None:
        """Shrink the windows as memory fills.

        Data that a window has admitted cannot be given back, so the last resort is to reset the readers that have paused longest.
        """
        unread, unread_max = self.router.unread_segments(), self.limits().unread_segments_max
        self.router.limit_windows(window_ceiling(unread, unread_max))
        excess = unread - unread_max
        if excess <= 0:
            return
        paused = [stream for stream in self.by_id.values() if stream.paused_at is not None and stream.unread_segments]
        for stream in sorted(paused, key=lambda stream: stream.paused_at or 0.0):
            excess -= stream.unread_segments
            stream.abort("its reader has paused the longest, and the gateway has no more memory for unread data")
            if excess <= 0:
                return
