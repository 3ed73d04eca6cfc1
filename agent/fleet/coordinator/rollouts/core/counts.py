"""Derives windowed request and failure counts for two services from the agents' cumulative counters."""

from collections.abc import Hashable, Mapping, Sequence
from operator import add, sub
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import asdict, astuple, replace

from agent.core.latency import Latencies, count_above, quantile_s
from agent.core.tally import MISSED, Counts
from agent.fleet.control.core.sections import ServiceReport

USUAL: Final = 0.95
LONGER: Final = 1.5
"""A smaller factor would fail a version that merely does a little more work."""


class Window(Struct, frozen=True):
    """Counts of requests that reached a service's upstream.

    `requests` have finished, and `slow` of them took long. `responded` have got a first byte or finished, and `late` of them waited long.
    `ServiceReport` describes the other outcomes.
    """

    requests: int = 0
    errors: int = 0
    slow: int = 0
    responded: int = 0
    late: int = 0
    rejected: int = 0
    abandoned: int = 0
    dropped: int = 0
    started: int = 0

    def __add__(self, other: Window) -> Window:
        return Window(*map(add, astuple(self), astuple(other), strict=False))

    def __sub__(self, other: Window) -> Window:
        return Window(*map(sub, astuple(self), astuple(other), strict=False))

    @property
    def answered(self) -> int:
        """Requests that show how the version responds. A stream counts from its first byte."""
        return max(self.responded, self.requests)

    @property
    def exposed(self) -> int:
        """Requests that could have failed.

        Failed and stopped streams end sooner than complete ones. Just after a step, they would be most of the new version's `requests`.
        """
        return max(self.started, self.requests)


class Sample:
    """One version's requests: all of them, and by group those that the agents have tallied."""

    def __init__(self) -> None:
        self.total = Window()
        self.groups: dict[int, Window] = {}

    def add(self, total: Window, groups: Mapping[int, Window]) -> None:
        self.total += total
        for group, window in groups.items():
            self.groups[group] = self.groups.get(group, Window()) + window

    @property
    def missed(self) -> Window:
        """The cache misses. A new version has far more of them, because its share of the requests keeps fewer entries fresh."""
        return self.groups.get(MISSED, Window())

    @property
    def uncached(self) -> Window:
        return Window(*(max(count, 0) for count in astuple(self.total - self.missed)))


def totals(report: ServiceReport, first_bytes: Latencies, slow_from: int, late_s: float) -> Window:
    """Extract one agent's cumulative counts. A request is slow from the duration bucket `slow_from`, and late after `late_s` unless 0."""
    finished = report.requests - not_sent(report)
    return Window(
        requests=finished,
        errors=report.errors - report.hung,  # `abandoned` has those
        slow=sum(report.latency[slow_from:]),
        responded=max(sum(first_bytes.values()) - not_sent(report), 0),
        late=count_above(first_bytes, late_s) if late_s else 0,
        rejected=report.rejected,
        abandoned=report.abandoned,
        dropped=report.dropped,
        started=finished + report.in_flight,
    )


def not_sent(report: ServiceReport) -> int:
    """Count the requests that never reached an upstream, which would bias the comparison.

    The new version starts with an empty cache, and the agent's own redirects and rejections precede version selection, so they count under
    the old one.
    """
    return report.answered + report.own


class Meter:
    """Computes deltas between each agent's reports. A new or restarted agent's first report only sets the baseline."""

    def __init__(self) -> None:
        self._before: dict[str, tuple[Hashable, Window]] = {}
        self._tallied: dict[str, tuple[Hashable, Mapping[int, Counts]]] = {}

    def take(self, agent: str, instance: Hashable, now: Window) -> Window:
        """Return the counts since the agent's last report. A changed `instance` indicates a restart."""
        known = self._before.get(agent)
        self._before[agent] = (instance, now)
        if known is None or known[0] != instance:
            return Window()
        increase = now - known[1]
        # A request that waits may yet be answered by the cache, or move to another service.
        increase = replace(increase, started=max(increase.started, 0), responded=max(increase.responded, 0))
        is_reset = min(astuple(increase)) < 0  # a reload removed and recreated the service
        return Window() if is_reset else increase

    def take_groups(self, agent: str, instance: Hashable, now: Mapping[int, Counts]) -> dict[int, Window] | None:
        """Like `take`, for a tally. Returns None for the first."""
        known = self._tallied.get(agent)
        self._tallied[agent] = (instance, now)
        if known is None or known[0] != instance:
            return None
        changed = ((group, counts, known[1].get(group, Counts())) for group, counts in now.items() if counts != known[1].get(group))
        increases = {group: Window(**asdict(counts)) - Window(**asdict(before)) for group, counts, before in changed}
        if any(min(astuple(increase)) < 0 for increase in increases.values()):
            return None
        return {group: replace(increase, started=increase.requests) for group, increase in increases.items()}

    def keep(self, agents: Mapping[str, Any]) -> None:
        """Drop the baselines of all other agents."""
        self._before = {name: one for name, one in self._before.items() if name in agents}
        self._tallied = {name: one for name, one in self._tallied.items() if name in agents}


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


def late_after_s(first_bytes: Latencies, answered: int = 0) -> float:
    """Return `LONGER` times the upstream's `USUAL` time to the first byte. The `answered` cache hits are assumed to be the fastest."""
    total = sum(first_bytes.values())
    share = (answered + USUAL * (total - answered)) / total if total else 0.0
    return LONGER * (quantile_s(first_bytes, min(share, 1.0)) or 0.0)
