"""Derives windowed request and failure counts for two services from the agents' cumulative counters."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

USUAL: Final = 0.95
LONGER: Final = 1.5
"""A smaller factor would fail a version that merely does a little more work."""


class Window(Struct, frozen=True):
    """Counts of requests that reached a service's upstream. `slow` counts those in bucket `slow_from` or above."""

    requests: int = 0
    errors: int = 0
    slow: int = 0

    def __add__(self, other: "Window") -> "Window":
        return Window(self.requests + other.requests, self.errors + other.errors, self.slow + other.slow)


def totals(stats: Mapping[str, Any], slow_from: int) -> Window:
    """Extract the cumulative counts from one agent's `ServiceReport`."""
    latency: Sequence[int] = stats.get("latency") or ()
    return Window(int(stats.get("requests", 0)) - not_sent(stats), int(stats.get("errors", 0)), sum(latency[slow_from:]))


def not_sent(stats: Mapping[str, Any]) -> int:
    """Count the requests that never reached an upstream, which would bias the comparison.

    The new version starts with an empty cache, and the agent's own redirects and rejections precede version selection, so they count under
    the old one.
    """
    return int(stats.get("answered", 0)) + int(stats.get("own", 0))


class Meter:
    """Computes deltas between each agent's reports. A new or restarted agent's first report only sets the baseline."""

    def __init__(self) -> None:
        self._before: dict[str, tuple[int, Window]] = {}

    def take(self, agent: str, instance: int, now: Window) -> Window:
        """Return the counts since the agent's last report. A changed `instance` indicates a restart."""
        known = self._before.get(agent)
        self._before[agent] = (instance, now)
        if known is None or known[0] != instance:
            return Window()
        before = known[1]
        reset = now.requests < before.requests or now.errors < before.errors or now.slow < before.slow
        if reset:  # a reload removed and recreated the service
            return Window()
        return Window(now.requests - before.requests, now.errors - before.errors, now.slow - before.slow)

    def keep(self, agents: Mapping[str, Any]) -> None:
        """Drop the baselines of all other agents."""
        self._before = {name: one for name, one in self._before.items() if name in agents}


def slow_bucket(latency: Sequence[int], bounds_s: Sequence[float], answered: int = 0) -> int:
    """Return the first bucket that starts at or above `LONGER` times the upstream's `USUAL` latency quantile.

    It is one past the last bucket if none does. `bounds_s` holds the upper bounds; the `answered` cache hits are assumed to be the fastest
    requests.
    """
    before = answered + USUAL * (sum(latency) - answered)
    low_s = 0.0
    for count, high_s in zip(latency, bounds_s, strict=False):
        if count and before <= count:
            usual_s = low_s + (high_s - low_s) * max(before, 0.0) / count
            return sum(bound < LONGER * usual_s for bound in bounds_s) + 1
        before -= count
        low_s = high_s
    return len(latency)
