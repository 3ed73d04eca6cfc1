"""Derives windowed request and failure counts for two services from the agents' cumulative counters."""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from msgspec import Struct

USUAL: Final = 0.95
LONGER: Final = 1.5
"""Less is not what anybody calls slow, and would make a version of a little more work a bad one."""


class Window(Struct, frozen=True):
    """Requests that reached a service's upstream. slow: longer than the bucket `slow_from` begins at."""

    requests: int = 0
    errors: int = 0
    slow: int = 0

    def __add__(self, other: "Window") -> "Window":
        return Window(self.requests + other.requests, self.errors + other.errors, self.slow + other.slow)


def totals(stats: Mapping[str, Any], slow_from: int) -> Window:
    """Of one agent's `ServiceReport` as they came."""
    latency: Sequence[int] = stats.get("latency") or ()
    return Window(int(stats.get("requests", 0)) - not_sent(stats), int(stats.get("errors", 0)), sum(latency[slow_from:]))


def not_sent(stats: Mapping[str, Any]) -> int:
    """Requests that no upstream had. What the cache answered: the new side begins with an empty one. What the agent answered by itself, as
    redirects and refusals: it does so before a version is chosen, and all of that counts as the old one's."""
    return int(stats.get("answered", 0)) + int(stats.get("own", 0))


class Meter:
    """Differences between an agent's reports. One that began anew, or was not known, gives nothing the first time."""

    def __init__(self) -> None:
        self._before: dict[str, tuple[int, Window]] = {}

    def take(self, agent: str, instance: int, now: Window) -> Window:
        """What came since the agent's last report; `instance` tells one life of an agent from the next."""
        known = self._before.get(agent)
        self._before[agent] = (instance, now)
        if known is None or known[0] != instance:
            return Window()
        before = known[1]
        gone = now.requests < before.requests or now.errors < before.errors or now.slow < before.slow
        if gone:  # the service went and came back with a reload
            return Window()
        return Window(now.requests - before.requests, now.errors - before.errors, now.slow - before.slow)

    def keep(self, agents: Mapping[str, Any]) -> None:
        """Forget all others."""
        self._before = {name: one for name, one in self._before.items() if name in agents}


def slow_bucket(latency: Sequence[int], bounds_s: Sequence[float], answered: int = 0) -> int:
    """The first bucket that begins at `LONGER` times what `USUAL` of the upstream's requests took, or above; one past the last where there
    is none. bounds_s: where the buckets end. answered: by the cache, and so the quickest."""
    before = answered + USUAL * (sum(latency) - answered)
    low_s = 0.0
    for count, high_s in zip(latency, bounds_s, strict=False):
        if count and before <= count:
            usual_s = low_s + (high_s - low_s) * max(before, 0.0) / count
            return sum(bound < LONGER * usual_s for bound in bounds_s) + 1
        before -= count
        low_s = high_s
    return len(latency)
