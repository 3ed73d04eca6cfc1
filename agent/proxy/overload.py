"""Stops admitting work before the kernel would kill the agent for its memory use.

Buffers have a budget, but every open request and connection also holds state. Freed memory is reused long before it shows in the process's
size, so the guard does not wait for that size to fall: it caps the load at the level at which memory became short.
"""

import sys
from collections.abc import Callable
from typing import Final

CAP_SHARE: Final = 0.8
"""From this share of the memory limit, the load may not grow."""
CRITICAL_SHARE: Final = 0.92
"""From this share, only `LOAD_MIN` is admitted."""
LOAD_MIN: Final = 256
"""Always admitted, so that traffic continues when something else has filled the memory."""
STEP: Final = 32
"""Memory is measured when the load has grown by this much, and otherwise every `INTERVAL_S`."""
INTERVAL_S: Final = 0.1


class OverloadGuard:
    """`requests` counts those in flight, and `connections` the open client connections."""

    def __init__(self) -> None:
        self.memory_share: Callable[[int], float] | None = None
        """Receives the number of sockets, which is at most the load."""
        self.critical = False
        self.capped = False
        self._requests_max = sys.maxsize
        self._connections_max = sys.maxsize
        self._measured_at = 0.0
        self._measured_load = 0

    def admits_request(self, requests: int, connections: int, now: float) -> bool:
        if requests < LOAD_MIN:
            return True
        self._update(requests, connections, now)
        return not self.critical and requests < self._requests_max

    def admits_connection(self, requests: int, connections: int, now: float) -> bool:
        if connections < LOAD_MIN:
            return True
        self._update(requests, connections, now)
        return not self.critical and connections < self._connections_max

    def _update(self, requests: int, connections: int, now: float) -> None:
        load = requests + connections
        if self.memory_share is None or (load < self._measured_load + STEP and now < self._measured_at + INTERVAL_S):
            return
        self._measured_at = now
        self._measured_load = load
        share = self.memory_share(load)
        self.critical = share >= CRITICAL_SHARE
        if share < CAP_SHARE:
            self.capped = False
            self._requests_max = self._connections_max = sys.maxsize
        elif not self.capped:
            self.capped = True
            self._requests_max = requests
            self._connections_max = connections + LOAD_MIN  # room to answer the excess with 503
