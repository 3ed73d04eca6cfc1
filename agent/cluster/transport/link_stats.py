"""Counters for gossip traffic and dropped packets, with rate-limited logging."""

from collections.abc import Callable
from typing import Final

from agent.core.host_port import Place
from agent.runtime.log import Logger

LOG_INTERVAL_S: Final = 10.0
"""Each drop reason is logged at most once per interval, with a count."""


class LinkStats:
    """Gossip traffic counters.

    `dropped` is keyed by `swim.errors.REASONS`, `too_many_streams`, `stream_timeout`, `stream_broken` and `tls`.
    """

    def __init__(self, log: Logger, clock: Callable[[], float]) -> None:
        self._log = log
        self._clock = clock
        self._unlogged: dict[str, int] = {}
        self._logged_at: dict[str, float] = {}
        self.packets_in = 0
        self.packets_out = 0
        self.bytes_in = 0
        self.bytes_out = 0
        self.streams_in = 0
        self.streams_out = 0
        self.stream_failures = 0
        self.foreign = 0
        """User messages of other protocols, such as Serf's events and queries."""
        self.faults = 0
        """Inputs that made the core raise. Each indicates a bug."""
        self.dropped: dict[str, int] = {}

    def drop(self, reason: str, source: Place, text: str) -> None:
        """Count a dropped message and log it, rate-limited."""
        self.dropped[reason] = self.dropped.get(reason, 0) + 1
        unlogged = self._unlogged.get(reason, 0) + 1
        now = self._clock()
        if now < self._logged_at.get(reason, -LOG_INTERVAL_S) + LOG_INTERVAL_S:
            self._unlogged[reason] = unlogged
            return
        self._unlogged[reason] = 0
        self._logged_at[reason] = now
        self._log.warning("peer_dropped", reason=reason, source=f"{source[0]}:{source[1]}", text=text, count=unlogged)
