"""The concurrency limit of a service that is configured to have one, from the ratio of baseline to current latency.

Following Netflix's concurrency-limits (Gradient2) and Envoy's adaptive concurrency filter: limit = limit × gradient + √limit, with gradient
= clamp((tolerance × shortest + slack) / present, 0.5, 1). The limit grows while latency stays near the baseline and shrinks when requests
queue anywhere.

Queueing delays even the cheapest request, so *present* is a window's minimum latency and *shortest* is the best window's mean. A mix of 2
ms reads and minute-long inference therefore does not look like a queue. Nor does a general slowdown that a much lower limit fails to
improve.

After the limit has been saturated for a while, it is halved for one second per REMEASURE_S, much as BBR drains its queue to measure.
Otherwise an agent that starts against an overloaded service would never observe its unloaded latency.
"""

from math import inf, sqrt
from typing import Final

from agent.proxy.routing.config import Concurrency

WINDOW_S: Final = 0.5
"""How often the limit is recalculated."""
REMEASURE_S: Final = 60.0
"""How often the baseline latency is measured again."""
PROBE_AFTER_WINDOWS: Final = 20
"""Ten seconds at the limit. A limit that is still ramping up to the service's capacity has grown by half by then."""
NO_IMPROVEMENT_RATIO: Final = 0.7
"""If latency stays above this fraction of its earlier value after the limit shrinks, queueing was not the cause."""
PROBE_WINDOWS: Final = 2
"""One window to drain in-flight requests, and one to measure."""
OVERLOAD_WINDOWS: Final = 4
"""Consecutive windows that must show overload."""
GROWTH: Final = 1.05
"""Growth per window, of both latency and backlog, that counts as a growing queue."""
LOST_SHARE: Final = 0.5
RECOVERY_S: Final = 5.0
"""Overload ends when no request has met the limit for this long."""


class GradientLimit:
    """The concurrency limit, recomputed once per window."""

    def __init__(self, config: Concurrency, *, is_always: bool = True) -> None:
        self.config = config
        self.overload = OverloadDetector()
        self._is_always = is_always
        self._window_lost = 0
        self.limit = float(max(config.limit_min, min(config.limit_max, 1024)))
        self.shortest_s = 0.0
        self._window_sum_s = 0.0
        self._window_count = 0
        self._window_peak = 0
        self._window_min_s = 0.0
        self._next_at = 0.0
        self._forget_at = 0.0
        self._probe_at = 0.0
        self._full_windows = 0
        """Consecutive windows in which the limit was saturated."""
        self._probe_windows = 0
        self._probed_from = 0.0
        self._before = 0.0
        """The limit before it started shrinking, or 0 if it is not shrinking."""
        self._before_s = 0.0
        """The highest per-window minimum latency since the limit started shrinking."""
        self._before_peak = 0
        """The peak concurrency at that latency."""
        self._evaluate_at = 0.0
        """When to evaluate the reduction: by then, requests admitted after it have their responses."""

    def in_force(self) -> float:
        """The limit, or infinity while it does not apply."""
        return self.limit if self._is_always or self.overload.is_active else inf

    def record(self, latency_s: float, in_flight: int) -> None:
        """Record a successful request's latency and the concurrency at the time."""
        self._window_sum_s += latency_s
        self._window_count += 1
        if in_flight > self._window_peak:
            self._window_peak = in_flight
        if self._window_min_s == 0.0 or latency_s < self._window_min_s:
            self._window_min_s = latency_s

    def record_lost(self, latency_s: float, in_flight: int) -> None:
        """A request timed out or its client left. That counts only if it had waited longer than a healthy response takes."""
        if self._is_slow(latency_s):
            self._window_lost += 1
            self.record(latency_s, in_flight)

    def _is_slow(self, latency_s: float) -> bool:
        return latency_s > self.config.tolerance * self.shortest_s + self.config.slack

    def tick(self, now: float) -> None:
        """Recompute the limit if the window has ended."""
        self.overload.tick(now)
        if now < self._next_at:
            return
        config = self.config
        self._next_at = now + WINDOW_S
        if self._window_count < 10:
            return
        present = self._window_min_s
        self._measure(now, self._window_sum_s / self._window_count)
        is_congested = self._is_slow(present) and self._window_peak > config.limit_min
        self.overload.observe(now, is_congested, present, self._window_peak, self._window_lost / self._window_count)
        self._window_lost = 0
        self._full_windows = self._full_windows + 1 if self._window_peak >= 0.9 * self.limit else 0
        if self._probe_windows:
            self._probe_windows -= 1
            if not self._probe_windows:
                self.limit = self._probed_from
        elif self._full_windows >= PROBE_AFTER_WINDOWS and now >= self._probe_at and self.limit > config.limit_min:
            self._probe_at = now + REMEASURE_S
            self._probe_windows = PROBE_WINDOWS
            self._probed_from = self.limit
            self.limit = max(self.limit / 2.0, float(config.limit_min))
        else:
            self._adjust(present, now)
        self._window_sum_s = 0.0
        self._window_count = 0
        self._window_peak = 0
        self._window_min_s = 0.0

    def _adjust(self, present_s: float, now: float) -> None:
        config = self.config
        # Without slack, a 0.1 ms service would be shed at 0.2 ms, a delay that 256 connections on one busy core already cause.
        gradient = (config.tolerance * self.shortest_s + config.slack) / max(present_s, 0.000001)
        gradient = min(max(gradient, 0.5), 1.0)
        limit = self.limit * gradient + sqrt(self.limit)
        if limit >= self.limit:
            self._before = 0.0
        elif self._before == 0.0 or present_s > self._before_s:
            self._before = self._before or self.limit
            self._before_s = present_s
            self._before_peak = self._window_peak
            self._evaluate_at = now + 2.0 * present_s + 4.0 * WINDOW_S
        elif (
            now >= self._evaluate_at and self._window_peak <= 0.5 * self._before_peak and present_s >= NO_IMPROVEMENT_RATIO * self._before_s
        ):
            self.limit = self._before
            self.overload.clear()
            self._before = 0.0
            self.shortest_s = self._window_sum_s / self._window_count
            self._forget_at = now + REMEASURE_S
            return
        # A limit that is not being used says nothing about whether it could be higher.
        if gradient < 1.0 or self._window_peak * 2 >= self.limit:
            self.limit = min(max(limit, float(config.limit_min)), float(config.limit_max))

    def _measure(self, now: float, mean_s: float) -> None:
        """Track the baseline latency, accepting a higher one after REMEASURE_S.

        A higher baseline is not accepted while requests queue, because it would include queueing and the limit would drift up forever. At
        the minimum limit, queueing is minimal and the measurement is trusted (Envoy also measures at its minimum).
        """
        if self.shortest_s == 0.0 or mean_s < self.shortest_s:
            self.shortest_s = mean_s
            self._forget_at = now + REMEASURE_S
        elif now >= self._forget_at:
            queued = self._is_slow(self._window_min_s)
            if not queued or self.limit <= self.config.limit_min + sqrt(self.limit):
                self.shortest_s = mean_s
                self._forget_at = now + REMEASURE_S


class OverloadDetector:
    """Decides when a limit with ``enforce: overload`` applies: while latency is high, and the backlog grows or clients mostly give up."""

    def __init__(self) -> None:
        self.is_active = False
        self._until = 0.0
        self._streak = 0
        self._latency_s = 0.0
        self._backlog = 0

    def observe(self, now: float, is_congested: bool, latency_s: float, backlog: int, lost_share: float) -> None:
        """Summarize a window. `is_congested`: many requests wait, and even the fastest, with `latency_s`, was slow."""
        is_growing = latency_s > GROWTH * self._latency_s and backlog > GROWTH * self._backlog
        self._latency_s = latency_s
        self._backlog = backlog
        self._streak = self._streak + 1 if is_congested and (is_growing or lost_share >= LOST_SHARE) else 0
        if self._streak >= OVERLOAD_WINDOWS:
            self.is_active = True
            self.prolong(now)

    def prolong(self, now: float) -> None:
        """A request has met the limit, so demand still exceeds capacity."""
        self._until = now + RECOVERY_S

    def tick(self, now: float) -> None:
        if now >= self._until:
            self.is_active = False

    def clear(self) -> None:
        self.is_active = False
        self._streak = 0
