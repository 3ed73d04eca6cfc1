"""One region of a service: its endpoints, and the evidence that it has failed."""

from math import log
from typing import Final

from agent.core.backoff import exponential_delay_s
from agent.proxy.routing.endpoint import CHANCE_MAX, SHARE_WEIGHT, Endpoint
from agent.proxy.routing.stall import operation_of

RUN_MIN: Final = 3
RUN_MAX: Final = 18
"""Bounds of the failures in a row that make a region suspect. One that often fails anyway needs a longer run."""
WITNESSES_MAX: Final = 5
"""The run must include this many of the region's usable endpoints, or all of them, and one in each zone."""
HANG_MIN_S: Final = 1.0
HANG_FACTOR: Final = 4.0
"""A request hangs once it has waited this multiple of the region's usual time to a response head."""
HANG_UNMEASURED_S: Final = 10.0
UNANSWERED_MAX: Final = 64
PAUSE_FIRST_S: Final = 5.0
TRIAL_PAUSE_MAX_S: Final = 10.0
PROBE_PAUSE_MAX_S: Final = 30.0


class RegionCall:
    """One attempt, from its start until its response head, a stream's first event, or its failure."""

    def __init__(self, region: Region, endpoint: Endpoint, target: bytes, now: float) -> None:
        self.region = region
        self.endpoint = endpoint
        self.target = target
        self.started_at = now
        self.has_failed = False
        self.trial_for: Region | None = None
        """The suspect region in whose place this call went elsewhere."""


class Schedule:
    """Spaces attempts whose failure costs a request. The pause doubles with each failure."""

    def __init__(self, pause_max_s: float) -> None:
        self.due_at = 0.0
        self.failures = 0
        self._pause_max_s = pause_max_s

    def postpone(self, now: float) -> None:
        self.due_at = now + exponential_delay_s(PAUSE_FIRST_S, self._pause_max_s, self.failures)
        self.failures += 1

    def reset(self) -> None:
        self.due_at = 0.0
        self.failures = 0


class Region:
    """`name` is empty for the agent's own. Traffic prefers the regions with the lowest `rank`."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.rank = 0
        self.endpoints: list[Endpoint] = []
        self.usable: list[Endpoint] = []
        """As of the cluster's last refresh."""
        self.unanswered: list[RegionCall] = []
        """Calls that have begun or failed since its last success."""
        self.failures = 0
        """Failures since its last success."""
        self.failure_share = 0.0
        self.usual_s = 0.0
        """The moving average of its time to a response head, or 0 before the first."""
        self._run_needed = RUN_MIN
        # While it is suspect:
        self.trials: list[RegionCall] = []
        """Calls in flight that went to another region in its place."""
        self.trial_schedule = Schedule(TRIAL_PAUSE_MAX_S)
        self.failed_trials: set[str] = set()
        """The regions that have failed a trial in this round."""
        self.has_answered_since_trial = False
        # While it is ejected:
        self.is_ejected = False
        self.has_failed_probe = False
        """Until it has, the run of failures may have been the fault of those requests."""
        self.probe: RegionCall | None = None
        self.probe_schedule = Schedule(PROBE_PAUSE_MAX_S)
        self.probe_index = 0
        """Selects the endpoint to probe. It advances when one fails."""
        self.successes = 0
        """Responses in a row since the ejection."""
        self.calls_elsewhere = 0
        self.failures_elsewhere = 0
        """Results of the other regions since the ejection."""

    def inherit(self, old: Region) -> None:
        """Keep an ejection and the measurements across a reload."""
        self.is_ejected = old.is_ejected
        self.has_failed_probe = old.has_failed_probe
        self.probe_schedule = old.probe_schedule
        self.failure_share = old.failure_share
        self.usual_s = old.usual_s

    def hang_s(self) -> float:
        return max(HANG_MIN_S, HANG_FACTOR * self.usual_s) if self.usual_s > 0.0 else HANG_UNMEASURED_S

    def add(self, call: RegionCall) -> None:
        """Keep a call as evidence. A full list still takes the first call of each endpoint."""
        if len(self.unanswered) < UNANSWERED_MAX or not any(other.endpoint is call.endpoint for other in self.unanswered):
            self.unanswered.append(call)

    def discard(self, call: RegionCall) -> None:
        if call in self.unanswered:
            self.unanswered.remove(call)

    def record_success(self, latency_s: float) -> None:
        if self.usual_s > 0.0:
            sample_s = min(latency_s, 2.0 * self.hang_s())  # the backlog of an outage is not usual
            self.usual_s += SHARE_WEIGHT * (sample_s - self.usual_s)
        else:
            self.usual_s = max(latency_s, 0.000001)
        self.failure_share -= SHARE_WEIGHT * self.failure_share
        self.forget_run()

    def record_failure(self, call: RegionCall) -> None:
        if self.failures == 0:
            self._run_needed = _unlikely_run(self.failure_share)
        self.failures += 1
        self.failure_share += SHARE_WEIGHT * (1.0 - self.failure_share)
        call.has_failed = True
        if call not in self.unanswered:
            self.add(call)

    def forget_run(self) -> None:
        self.unanswered.clear()
        self.trials.clear()
        self.failures = 0
        self._run_needed = RUN_MIN

    def run(self, now: float) -> list[RegionCall] | None:
        """Return the calls that have failed or hang since the last success, if chance cannot explain that many."""
        if len(self.unanswered) < self._run_needed:
            return None
        hung_before = now - self.hang_s()
        if self.failures == 0 and self.unanswered[0].started_at > hung_before:
            return None
        calls = [call for call in self.unanswered if call.has_failed or call.started_at <= hung_before]
        return calls if len(calls) >= self._run_needed else None

    def missing_witness(self, calls: list[RegionCall]) -> Endpoint | None:
        """Return an endpoint that must fail too, before these calls speak against the whole region."""
        addresses = {call.endpoint.address for call in calls}
        zones = {call.endpoint.zone for call in calls}
        untried = [endpoint for endpoint in self.usable if endpoint.address not in addresses]
        for endpoint in untried:
            if endpoint.zone not in zones:
                return endpoint
        return untried[0] if untried and len(addresses) < WITNESSES_MAX else None


def is_like(target: bytes, calls: list[RegionCall]) -> bool:
    """Whether a request would probably share the fate of these calls. If all are of one operation, only that is in doubt."""
    operation = operation_of(calls[0].target)
    return operation_of(target) == operation or any(operation_of(call.target) != operation for call in calls)


def _unlikely_run(failure_share: float) -> int:
    """Return the length of a run that a region with this share of failures has with less than `CHANCE_MAX`."""
    if failure_share <= CHANCE_MAX:
        return RUN_MIN
    length = log(CHANCE_MAX) / log(min(failure_share, 0.99))
    return max(RUN_MIN, min(int(length) + 1, RUN_MAX))
