"""Canary analysis: collects request counts for both versions and accumulates evidence for the current step."""

from collections import Counter
from math import ceil, log
from typing import Final

from msgspec.structs import replace

from agent.core.tally import Thresholds, owners_of
from agent.core.text import plural
from agent.fleet.coordinator.fleet import Fleet
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.rollouts.core.counts import Meter, Sample, Window, late_after_s, not_sent, slow_bucket, totals
from agent.fleet.coordinator.rollouts.core.signals import DELAYS, FAILURES, LATE, SignalGroup, rate_bounds
from agent.fleet.coordinator.rollouts.core.spread import Groups, is_widespread
from agent.fleet.coordinator.rollouts.core.steps import HOLD_EVIDENCE, StepObservation, bar
from agent.fleet.coordinator.rollouts.model import Rollout
from agent.fleet.coordinator.rollouts.versions import new_traffic, old_traffic
from agent.fleet.coordinator.workloads.traffic import Traffic, traffic_of

BEGIN_REQUESTS: Final = 100
"""Requests to the old version needed to set the slow thresholds."""
BASELINE_REQUESTS: Final = 1000
"""Baseline size when the first step shifts all traffic, leaving nothing else to compare with. Collected for at most one step's duration."""
NAMED_MAX: Final = 5
IDLE_AGAINST: Final = 10
"""The old version is idle in a window if it gets no request while the new one gets this many."""
SLOW_MIN_S: Final = 0.01
"""Minimum slow threshold, unless the plan sets one. Below it, kernel scheduling dominates and penalizes the version with less traffic."""


class CanaryAnalysis:
    """The leader's analysis of one rollout. A new leader restarts the current step's evidence."""

    def __init__(self, rollout: Rollout, bounds_s: tuple[float, ...]) -> None:
        self._bounds_s = bounds_s
        self._old = Meter()
        self._new = Meter()
        self._seen = Sample()
        """The old version's totals since this replica began the analysis."""
        self.slow_from = rollout.slow_from
        self.late_s = rollout.late_s
        self.begin(rollout, None)

    def begin(self, rollout: Rollout, now: float | None) -> None:
        """Start a step. `now` is when the last agent applied it, or None until all have."""
        self._failures = SignalGroup(FAILURES, rollout.plan.tolerance, bar(rollout.plan))
        self._delays = SignalGroup(DELAYS, rollout.plan.tolerance, bar(rollout.plan))
        self._miss_failures = SignalGroup(FAILURES, rollout.plan.tolerance, bar(rollout.plan) + log(2.0))
        self._miss_delays = SignalGroup(DELAYS, rollout.plan.tolerance, bar(rollout.plan) + log(2.0))
        self.sides = (Sample(), Sample())
        """Counts for the (new, old) versions since the step's warm-up ended."""
        self.whole = (Sample(), Sample())
        """Counts for the (new, old) versions since the step began."""
        self.since = now

    def fix_slow(self, rollout: Rollout, fleet: Fleet) -> int:
        """Return the first duration bucket that counts as slow, or -1 while the old version has too few requests."""
        if rollout.plan.slow > 0.0:
            return sum(bound < rollout.plan.slow for bound in self._bounds_s) + 1
        sums, answered = [0] * (len(self._bounds_s) + 1), 0
        for traffic in filter(None, (old_traffic(record, rollout) for record in fleet.agents.values())):
            answered += not_sent(traffic.report)
            for bucket, count in enumerate(traffic.report.latency):
                sums[min(bucket, len(sums) - 1)] += count
        if sum(sums) - answered < BEGIN_REQUESTS:
            return -1
        return max(slow_bucket(sums, self._bounds_s, answered), sum(bound <= SLOW_MIN_S for bound in self._bounds_s))

    def _fix_late(self, rollout: Rollout, fleet: Fleet) -> float:
        """Return the time to the first byte that counts as slow, or 0 while the old version has too few requests."""
        if rollout.plan.slow > 0.0:
            return rollout.plan.slow
        first_bytes, answered = Counter[int](), 0
        for traffic in filter(None, (old_traffic(record, rollout) for record in fleet.agents.values())):
            if (histogram := traffic.first_bytes) is not None:
                first_bytes.update(histogram)
                answered += not_sent(traffic.report)
        return max(late_after_s(first_bytes, answered), SLOW_MIN_S) if first_bytes.total() - answered >= BEGIN_REQUESTS else 0.0

    def _fix_thresholds(self, rollout: Rollout, fleet: Fleet) -> None:
        before = self.slow_from, self.late_s
        self.slow_from = self.slow_from if self.slow_from >= 0 else self.fix_slow(rollout, fleet)
        self.late_s = self.late_s or self._fix_late(rollout, fleet)
        if (self.slow_from, self.late_s) != before:
            self._old, self._new = Meter(), Meter()  # earlier totals counted no request as slow

    def thresholds(self, rollout: Rollout) -> dict[str, Thresholds]:
        """Return what agents must tally, by service or shard set."""
        if self.slow_from < 0 and not self.late_s:
            return {}
        names = [owners_of(rollout.shard_set)] if rollout.shard_set else [rollout.service, rollout.plan.to]
        return dict.fromkeys(names, self._thresholds(rollout))

    def _thresholds(self, rollout: Rollout) -> Thresholds:
        slow_s = self._bounds_s[self.slow_from - 1] if 0 < self.slow_from <= len(self._bounds_s) else 0.0
        return Thresholds(rollout.plan.slow or slow_s, self.late_s, rollout.plan.sticky)

    def evaluate(self, rollout: Rollout, fleet: Fleet, now: float) -> StepObservation:
        """Add the requests reported since the last call."""
        self._fix_thresholds(rollout, fleet)
        if self.slow_from < 0 and not self.late_s and not rollout.share:
            return StepObservation(hindrance=f"{rollout.service} has had fewer than {BEGIN_REQUESTS} requests: nothing to compare with")
        old, new, thresholds = Sample(), Sample(), self._thresholds(rollout)
        alive = {name: record for name, record in fleet.agents.items() if record.state in ("alive", "suspect")}
        for record in alive.values():
            old.add(*self._delta(self._old, record, old_traffic(record, rollout), thresholds))
            new.add(*self._delta(self._new, record, new_traffic(record, rollout), thresholds))
        self._old.keep(alive)
        self._new.keep(alive)
        self._seen.add(old.total, old.groups)
        if self.since is None:
            return StepObservation(hindrance="not every agent has the step yet")
        wanted = BASELINE_REQUESTS if rollout.plan.shares()[0] == 1.0 and now - self.since < rollout.plan.step_for else BEGIN_REQUESTS
        if not rollout.share and self._seen.total.answered < wanted:
            return StepObservation(
                hindrance=f"collecting a baseline of {wanted} requests to {rollout.service}: {self._seen.total.answered} so far"
            )
        if now > self.since:  # otherwise the requests predate the step
            self._add_evidence(rollout, new, old, now - self.since >= rollout.plan.warm_s())
        return self._observation(rollout, now - self.since)

    def _observation(self, rollout: Rollout, since_s: float) -> StepObservation:
        errors, failure = self._failures.log_value, self._failures.strongest
        slow, delay = self._delays.log_value, self._delays.strongest
        new, old = self.sides
        doubt = rollout.plan.wrong_at_most / len(rollout.plan.shares())
        if slow >= HOLD_EVIDENCE and rollout.share < 1.0 and not is_widespread(delay, new.groups, old.groups, self._seen.groups, doubt):
            slow = 0.0
        if self.whole[0].missed.answered:  # two tests share the false positive budget
            if self._miss_failures.log_value > errors:
                errors, failure = self._miss_failures.log_value, self._miss_failures.strongest
            if self._miss_delays.log_value > slow:
                slow, delay = self._miss_delays.log_value, self._miss_delays.strongest
            errors, slow = errors - log(2.0), slow - log(2.0)
        thresholds = self._thresholds(rollout)
        return StepObservation(
            errors,
            slow,
            new.total,
            old.total,
            self.whole[0].total,
            self.whole[1].total,
            old_rates=rollout.baseline,
            slow_s=thresholds.late_s if delay is LATE else thresholds.slow_s,
            since_s=since_s,
            failure=failure,
            delay=delay,
            old_needed=_old_needed(rollout),
        )

    def _slow(self) -> int:
        """Return the first slow bucket.

        If an operator took the first step before a baseline existed, nothing counts as slow, but errors still count.
        """
        return self.slow_from if self.slow_from >= 0 else len(self._bounds_s) + 1

    def _delta(self, meter: Meter, record: AgentRecord, traffic: Traffic | None, thresholds: Thresholds) -> tuple[Window, Groups]:
        """Return an agent's counts since the last call, in total and by group. Until it has a tally, its histograms stand in.

        An agent that has not reported to this leader is skipped. Recording zero would make its lifetime totals look new in its first
        report.
        """
        if traffic is None:
            return Window(), {}
        first_bytes = traffic.first_bytes
        counts = totals(traffic.report, first_bytes or {}, self._slow(), self.late_s)
        total, tally = meter.take(record.id, (record.instance, first_bytes is None), counts), traffic.tally
        if tally is None or tally.thresholds != thresholds:
            return total, {}
        groups = meter.take_groups(record.id, (record.instance, thresholds), tally.groups)
        if groups is None:
            return total, {}
        tallied = sum(groups.values(), Window())
        return replace(total, slow=tallied.slow, late=tallied.late), groups

    def _add_evidence(self, rollout: Rollout, new: Sample, old: Sample, warm: bool) -> None:
        """Add one window of requests to the evidence. While the old version gets none, the new one is held to its earlier rates."""
        for side, sample in zip((*self.whole, *(self.sides if warm else ())), (new, old, new, old), strict=False):
            side.add(sample.total, sample.groups)
        is_old_idle = rollout.share == 1.0 or (rollout.share > 0.0 and not old.uncached.exposed and new.uncached.exposed >= IDLE_AGAINST)
        old_uncached = None if is_old_idle else old.uncached
        old_missed = old.missed if rollout.share < 1.0 and old.missed.answered else None
        miss_rates = self.with_baseline(rollout).old_miss_rates
        self._failures.add(new.uncached, old_uncached, rollout.baseline)
        self._miss_failures.add(new.missed, old_missed, miss_rates)
        if warm:
            self._delays.add(new.uncached, old_uncached, rollout.baseline)
            self._miss_delays.add(new.missed, old_missed, miss_rates)

    def with_baseline(self, rollout: Rollout) -> Rollout:
        """Return the rollout with the thresholds, and upper bounds on the old version's rates. Few requests replace no stored rates."""
        rollout = replace(rollout, slow_from=self.slow_from, late_s=self.late_s)
        if self._seen.total.answered < BEGIN_REQUESTS and rollout.old_errors:
            return rollout
        uncached, missed = self._seen.uncached, self._seen.missed
        rates, miss_rates = rate_bounds(uncached, BEGIN_REQUESTS, missed.answered), rate_bounds(missed, BEGIN_REQUESTS, BEGIN_REQUESTS)
        return replace(rollout, old_errors=rates["errors"], old_slow=rates["slow"], old_rates=rates, old_miss_rates=miss_rates)


def _old_needed(rollout: Rollout) -> int:
    """Return half of the requests that the old version gets while the new one gets `requests_min`, but no more than the latter."""
    if not rollout.share:
        return 0
    return min(ceil(rollout.plan.requests_min * (1 - rollout.share) / rollout.share / 2), rollout.plan.requests_min)


def blocking_reason(rollout: Rollout, fleet: Fleet) -> str:
    """Return why the new version cannot receive requests, or an empty string."""
    callers = (record for record in fleet.agents.values() if record.state == "alive" and traffic_of(record, rollout.service))
    without = sorted(record.id for record in callers if not _has_endpoint(record, rollout.plan.to))
    named = ", ".join(without[:NAMED_MAX]) + (", …" if len(without) > NAMED_MAX else "")
    return f"{plural(len(without), 'agent')} with no usable endpoint of {rollout.plan.to}: {named}" if without else ""


def _has_endpoint(record: AgentRecord, service: str) -> bool:
    traffic = traffic_of(record, service)
    return traffic is not None and traffic.report.endpoints_up > 0
