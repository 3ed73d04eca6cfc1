"""Sizes the receive windows of multiplexed streams.

A window is a promise to buffer that many bytes, so streams start small. One that its window slows down enlarges it, up to about the path's
bandwidth-delay product, with credit from a budget that all connections share.
"""

from collections.abc import Callable
from typing import Final

INITIAL_WINDOW: Final = 65_535
"""HTTP/2's default. It is not charged to the budget."""
BULK_WINDOW: Final = 262_144
"""The first step, which suits a local network."""
WINDOW_MAX: Final = 16_777_216
SLACK_S: Final = 0.001
"""Added to the round-trip time for the work at both ends."""
ROUND_TRIP_MAX_S: Final = 0.5
"""A longer measurement reflects a busy peer."""
SLOW_ROUND_TRIPS: Final = 16
DISTANT_S: Final = 0.01
"""Beyond this round-trip time, waiting for a window update is a noticeable delay."""
NEARBY_S: Final = 0.002
IDLE_S: Final = 1.0


class WindowBudget:
    """The credit that all streams together may have beyond their initial windows."""

    def __init__(self) -> None:
        self.limit = 33_554_432
        self.granted = 0
        self.holders: set[ReceiveWindow] = set()
        self.exhausted = False
        """Memory is short: windows shrink, and none grows."""
        self._reclaimed_at = 0.0

    def allowance(self, held: int) -> int:
        """The most credit for a stream that has `held`. A quarter of the limit is kept for other streams' first steps."""
        if self.exhausted:
            return 0
        free = self.limit - self.granted + held
        return max((free - self.limit // 4) * 2 // 3, min(free, BULK_WINDOW), held)

    def reclaim(self, now: float) -> None:
        """Take back the credit of idle and stalled streams, once half of it is in use."""
        if self.granted > self.limit // 2 and now - self._reclaimed_at > IDLE_S:
            self._reclaimed_at = now
            for window in [window for window in self.holders if now - window.active_at > IDLE_S]:
                window.reclaim()


class PathEstimate:
    """What one connection's streams know about the network path."""

    def __init__(self, budget: WindowBudget) -> None:
        self.budget = budget
        self.round_trip_s = 0.0
        self.window = 0
        """The size that a stream last needed, from which the next one starts."""
        self.on_reclaimed: Callable[[int, int], None] | None = None
        """Receives a stream's id and its new, smaller size."""


class ReceiveWindow:
    """One stream's window."""

    def __init__(self, path: PathEstimate, stream_id: int, initial: int, now: float) -> None:
        self.path = path
        self.stream_id = stream_id
        self.initial = initial
        self.size = initial
        self.active_at = now
        self.unacknowledged = 0
        """Bytes that `acknowledge` is holding back."""
        self._consumed = 0
        self._since = now

    def acknowledge(self, size: int) -> int:
        """The credit to give libnghttp2 now for `size` more bytes: exact halves of a grown window.

        It sends an update only once half of the window is due. If the first update were a byte larger than half, the rest would never
        reach that, and only half of the window would cross the path in each round trip.
        """
        due = self.unacknowledged + size
        self.unacknowledged = due % (self.size // 2) if self.size > self.initial else 0
        return due - self.unacknowledged

    def update_step(self) -> int:
        """The least credit worth a frame, where we choose. Smaller steps keep more of the window in flight."""
        return self.size // (8 if self.size > self.initial and self.path.round_trip_s > NEARBY_S else 2)

    def consume(self, size: int, now: float) -> bool:
        """Record that bytes were passed on. Returns whether `size` changed."""
        self.active_at = now
        self._consumed += size
        if self._consumed < self.size // 2:
            return False
        path = self.path
        round_trips = (now - self._since) / (path.round_trip_s + SLACK_S)
        self._consumed %= self.size // 2
        self._since = now
        path.budget.reclaim(now)
        if round_trips > SLOW_ROUND_TRIPS:
            return self._resize(self.size // 2)
        if round_trips >= 1.0:
            return self._resize(max(self.size, BULK_WINDOW))
        growth = 4 if path.round_trip_s > DISTANT_S else 2
        path.window = min(max(growth * self.size, BULK_WINDOW, path.window if self.size == self.initial else 0), WINDOW_MAX)
        return self._resize(path.window)

    def anticipate(self) -> bool:
        """Grow before any data arrives, because earlier streams needed it. Returns whether `size` changed."""
        budget = self.path.budget
        return budget.granted < budget.limit // 4 and self._resize(min(self.path.window, budget.limit // 8))

    def reclaim(self) -> None:
        if self._resize(0) and self.path.on_reclaimed is not None:
            self.path.on_reclaimed(self.stream_id, self.size)

    def release(self) -> None:
        """The stream has ended."""
        if self.size > self.initial:
            self._resize(0)

    def _resize(self, wanted: int) -> bool:
        budget = self.path.budget
        held = self.size - self.initial
        credit = max(min(wanted - self.initial, budget.allowance(held)), 0)
        budget.granted += credit - held
        self.size = self.initial + credit
        if credit > 0:
            budget.holders.add(self)
        else:
            budget.holders.discard(self)
        return credit != held
