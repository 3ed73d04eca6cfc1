"""Canary analysis: collects request counts for both versions and accumulates evidence for the current step."""

from typing import Any, Final

from agent.coordinator.fleet import Fleet
from agent.coordinator.record import AgentRecord
from agent.coordinator.rollouts.model import Rollout
from agent.core.rollout.counts import Meter, Window, not_sent, slow_bucket, totals
from agent.core.rollout.evidence import Evidence, at_most
from agent.core.rollout.steps import StepObservation, bar
from agent.core.text import plural

BEGIN_REQUESTS: Final = 100
"""Requests to the old version needed to set the slow threshold."""
BASELINE_REQUESTS: Final = 1000
"""Baseline size when the first step shifts all traffic, leaving nothing else to compare with. Collected for at most one step's duration."""
BASELINE_ALPHA: Final = 0.05
"""Probability that the old version's true rate exceeds its estimated upper bound. Evidence is measured against that bound."""
NAMED_MAX: Final = 5
SLOW_MIN_S: Final = 0.01
"""Minimum slow threshold, unless the plan sets one. Below it, kernel scheduling dominates and penalizes the version with less traffic."""
SLOW_WINDOWS: Final = 8
"""Windows of evidence needed to call a version slow. Slow requests come in bursts, after a process pause or a load spike."""
HOST_SLOW_SHARE: Final = 0.25
"""Fraction of slow requests attributed to the host once the old version has no traffic. An overloaded version is slow on nearly all."""


class CanaryAnalysis:
    """The leader's analysis of one rollout. A new leader restarts the current step's evidence."""

    def __init__(self, rollout: Rollout, bounds_s: tuple[float, ...]) -> None:
        self._bounds_s = bounds_s
        self._old = Meter()
        self._new = Meter()
        self._seen = Window()
        """The old version's totals since this replica began the analysis."""
        self.slow_from = rollout.slow_from
        self.begin(rollout, None)

    def begin(self, rollout: Rollout, now: float | None) -> None:
        """Start a step. `now` is when the last agent applied it, or None until all have."""
        threshold = bar(rollout.plan)
        self.errors = Evidence(rollout.plan.tolerance, threshold)
        self.slow = Evidence(rollout.plan.tolerance, threshold, SLOW_WINDOWS)
        self.sides = (Window(), Window())
        """Counts for the (new, old) versions since the step's warm-up ended."""
        self.whole = (Window(), Window())
        """Counts for the (new, old) versions since the step began."""
        self.since = now

    def fix_slow(self, rollout: Rollout, fleet: Fleet) -> int:
        """Return the first bucket that counts as slow, or -1 while the old version has too few requests."""
        if rollout.plan.slow > 0.0:
            return sum(bound <= rollout.plan.slow for bound in self._bounds_s)
        sums, answered = [0] * (len(self._bounds_s) + 1), 0
        for record in fleet.agents.values():
            stats = _service_stats(record, rollout.service)
            answered += not_sent(stats)
            for bucket, count in enumerate(stats.get("latency") or ()):
                sums[min(bucket, len(sums) - 1)] += count
        if sum(sums) - answered < BEGIN_REQUESTS:
            return -1
        return max(slow_bucket(sums, self._bounds_s, answered), sum(bound <= SLOW_MIN_S for bound in self._bounds_s))

    def evaluate(self, rollout: Rollout, fleet: Fleet, now: float) -> StepObservation:
        """Add the requests reported since the last call."""
        if self.slow_from < 0:
            self.slow_from = self.fix_slow(rollout, fleet)
            if self.slow_from >= 0:
                self._old, self._new = Meter(), Meter()  # earlier totals counted no request as slow
            elif not rollout.share:
                return StepObservation(hindrance=f"{rollout.service} has had fewer than {BEGIN_REQUESTS} requests: nothing to compare with")
        old, new = Window(), Window()
        alive = {name: record for name, record in fleet.agents.items() if record.state in ("alive", "suspect")}
        for record in alive.values():
            old += self._delta(self._old, record, rollout.service)
            new += self._delta(self._new, record, rollout.plan.to)
        self._old.keep(alive)
        self._new.keep(alive)
        self._seen += old
        if self.since is None:
            return StepObservation(hindrance="not every agent has the step yet")
        wanted = BASELINE_REQUESTS if rollout.plan.shares()[0] == 1.0 and now - self.since < rollout.plan.step_for else BEGIN_REQUESTS
        if not rollout.share and self._seen.requests < wanted:
            return StepObservation(
                hindrance=f"collecting a baseline of {wanted} requests to {rollout.service}: {self._seen.requests} so far"
            )
        if now > self.since:  # otherwise the requests predate the step
            self._add_evidence(rollout, new, old, now - self.since >= rollout.plan.warm_s())
        slow_s = self._bounds_s[min(self._slow(), len(self._bounds_s)) - 1] if self.slow_from else 0.0
        rates = (rollout.old_errors, rollout.old_slow)
        return StepObservation(self.errors.log_value, self.slow.log_value, *self.sides, *self.whole, rates, slow_s, now - self.since)

    def _slow(self) -> int:
        """Return the first slow bucket.

        If an operator took the first step before a baseline existed, nothing counts as slow, but errors still count.
        """
        return self.slow_from if self.slow_from >= 0 else len(self._bounds_s) + 1

    def _delta(self, meter: Meter, record: AgentRecord, service: str) -> Window:
        """Return an agent's counts since the last call.

        An agent that has not reported to this leader is skipped. Recording zero would make its lifetime totals look new in its first
        report.
        """
        stats = _service_stats(record, service)
        return meter.take(record.id, record.instance, totals(stats, self._slow())) if stats else Window()

    def _add_evidence(self, rollout: Rollout, new: Window, old: Window, warm: bool) -> None:
        """Add one window of requests to the evidence."""
        self.whole = (self.whole[0] + new, self.whole[1] + old)
        if rollout.share < 1.0:
            self.errors.add_comparison(new.errors, new.requests, old.errors, old.requests)
        else:
            self.errors.against(new.errors, new.requests, rollout.old_errors)
        if not warm:
            return
        self.sides = (self.sides[0] + new, self.sides[1] + old)
        if rollout.share < 1.0:
            self.slow.add_comparison(new.slow, new.requests, old.slow, old.requests)
        else:
            self.slow.against(new.slow, new.requests, max(rollout.old_slow, HOST_SLOW_SHARE))

    def rates(self, rollout: Rollout) -> tuple[float, float]:
        """Return upper bounds on the old version's error and slow rates. Uses the stored ones if this replica saw too few requests."""
        old = self._seen
        if old.requests < BEGIN_REQUESTS and rollout.old_errors:
            return rollout.old_errors, rollout.old_slow
        requests = max(old.requests, BEGIN_REQUESTS)
        return at_most(old.errors, requests, BASELINE_ALPHA), at_most(old.slow, requests, BASELINE_ALPHA)


def blocking_reason(rollout: Rollout, fleet: Fleet) -> str:
    """Return why the new version cannot receive requests, or an empty string."""
    without = sorted(
        name
        for name, record in fleet.agents.items()
        if record.state == "alive"
        and _service_stats(record, rollout.service)
        and not _service_stats(record, rollout.plan.to).get("endpoints_up")
    )
    named = ", ".join(without[:NAMED_MAX]) + (", …" if len(without) > NAMED_MAX else "")
    return f"{plural(len(without), 'agent')} with no usable endpoint of {rollout.plan.to}: {named}" if without else ""


def _service_stats(record: AgentRecord, service: str) -> dict[str, Any]:
    section = record.sections.get("services")
    found = section.get(service) if isinstance(section, dict) else None
    return found if isinstance(found, dict) else {}
