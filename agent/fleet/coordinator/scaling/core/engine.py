"""Decides a service's replica count and explains the decision.

It takes the larger of current demand (`targets`) and the demand expected once a new replica is ready (`forecast`), then applies the
policy's rate limits and bounds.
"""

from collections import deque
from math import ceil, inf, sqrt
from statistics import median
from typing import Final, NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from agent.core.text import plural
from agent.fleet.coordinator.scaling.core.forecast import Forecaster, Seasonal
from agent.fleet.coordinator.scaling.core.policy import LATENCIES, Behavior, Policy, Rules, Target
from agent.fleet.coordinator.scaling.core.pools import Mix, mix
from agent.fleet.coordinator.scaling.core.targets import MetricRecommendation, Reading, round_up, tolerated, want

REPORTED_S: Final = 30.0
"""Delay before a load report affects a decision. It is added to the startup time in the forecast horizon."""
CAPACITY_DECAY: Final = 0.02
"""EWMA weight for the capacity per replica, which averages over about 50 decisions."""
IDLE: Final = 0.01
"""Below this fraction of its target, a metric is too idle to estimate capacity from."""
SATURATED: Final = 1.3
"""Above this multiple of the target, replicas are too saturated to estimate capacity from."""
SPIKE_SIGMAS: Final = 4.0
SPIKE_ARRIVALS: Final = 2
"""Random arrivals rarely exceed their mean by this many standard deviations, plus this many arrivals."""
SAMPLES: Final = 6
SAMPLES_MIN: Final = 3
SETTLE_S: Final = 15.0
"""A step is judged by the median of the last samples, once its replicas have been ready for this long."""
HELPED_EXPONENT: Final = 1 / 3
"""A step has helped if latency fell by this power of the growth in replicas: by a fifth for a doubling."""
LOAD_GROWTH: Final = 1.5
"""With this much more load, it is unknown whether a step has helped."""
RECOVERED: Final = 0.8
"""Below this fraction of the target, the last step is forgotten."""
LOAD_PER_REPLICA_MIN: Final = 1.0
"""Meeting the target with less load says nothing about a replica's capacity."""
KEPT_MAX: Final = 4_096
"""History length for recommendations and changes: over an hour at one per second."""
SINGLE_REMOVAL_S: Final = 600.0


class Stabilizer:
    """Limits one service's scaling rate with stabilization windows and policies, like an HPA's `behavior`. Times are monotonic seconds."""

    def __init__(self) -> None:
        self._recommended: deque[tuple[float, int]] = deque(maxlen=KEPT_MAX)
        self._changes: deque[tuple[float, int]] = deque(maxlen=KEPT_MAX)
        """(time, signed change in replicas)."""
        self._reversing_since: float | None = None
        self._surplus_since: float | None = None

    def steady(self, now: float, current: int, wanted: int, behavior: Behavior) -> int:
        """Record a recommendation and return the count after the stabilization windows."""
        up_since, down_since = (now - rules.stabilization_window for rules in (behavior.scale_up, behavior.scale_down))
        while self._recommended and self._recommended[0][0] < min(up_since, down_since):
            self._recommended.popleft()
        lowest = min((count for at, count in self._recommended if at >= up_since), default=wanted)
        highest = max((count for at, count in self._recommended if at >= down_since), default=wanted)
        self._recommended.append((now, wanted))
        if current < min(lowest, wanted):
            return min(lowest, wanted)
        return min(current, max(highest, wanted))

    def holds_reversal(self, now: float, current: int, recommended: int, size: float, behavior: Behavior) -> bool:
        """Whether a change against the previous one is still too small and too recent to act on. Call it for every recommendation.

        size: the change in replicas.
        """
        if not self._changes or (recommended - current) * self._changes[-1][1] >= 0:
            self._reversing_since = None
            return False
        if self._reversing_since is None:
            self._reversing_since = now
        rules = behavior.scale_up if recommended > current else behavior.scale_down
        return abs(size) < rules.reversal_tolerance * current and now - self._reversing_since < rules.reversal_window

    def holds_single_removal(self, now: float, current: int, recommended: int, rules: Rules) -> bool:
        """Whether a surplus of one replica is too recent to act on: noise alone crosses a rounding boundary.

        Call it for every recommendation.
        """
        if recommended >= current:
            self._surplus_since = None
            return False
        if self._surplus_since is None:
            self._surplus_since = now
        return now - self._surplus_since < min(rules.reversal_window, SINGLE_REMOVAL_S)

    def remember(self, now: float, wanted: int) -> None:
        """Seed the windows with a previous leader's recommendation."""
        self._recommended.append((now, wanted))

    def limited(self, now: float, current: int, wanted: int, behavior: Behavior) -> int:
        """Return the count that the rate limit policies allow now."""
        if wanted > current:
            return min(wanted, max(current, self._bound(now, current, behavior.scale_up, up=True)))
        if wanted < current:
            return max(wanted, min(current, self._bound(now, current, behavior.scale_down, up=False)))
        return wanted

    def changed(self, now: float, by: int) -> None:
        """Record a change in the replica count. Call for every change, including external ones."""
        if by:
            self._changes.append((now, by))
            self._reversing_since = None

    def _bound(self, now: float, current: int, rules: Rules, *, up: bool) -> int:
        if rules.select_policy == "Disabled":
            return current
        bounds = []
        for step in rules.policies:
            before = current - sum(by for at, by in self._changes if at > now - step.period)
            if step.type == "Pods":
                bounds.append(before + (step.value if up else -step.value))
            elif up:
                bounds.append(ceil(before * (100 + step.value) / 100))
            else:
                bounds.append(int(before * (100 - step.value) / 100))
        if not bounds:
            return 2**31 if up else 0
        return max(bounds) if (rules.select_policy == "Max") == up else min(bounds)


class _Sample(NamedTuple):
    latency_s: float
    load: float


class _Step(NamedTuple):
    """The state before a scale-up."""

    ready: float
    before: _Sample


class LatencySteps:
    """Paces scale-ups for a latency target: one step at a time, and the next only if the last has helped.

    A slow model or database makes a service miss its target however many replicas it has. A surge does not wait for any of this, since the
    load shows how many replicas it needs. Follows one latency target of one service.
    """

    def __init__(self) -> None:
        self._samples: deque[_Sample] = deque(maxlen=SAMPLES)
        """Since the number of ready replicas last changed."""
        self._ready = 0.0
        self._ready_since = 0.0
        self._step: _Step | None = None
        self._proven_load = 0.0
        """The highest load per replica at which the target was met."""

    def review(self, now: float, wanted: MetricRecommendation, current: int, ready: float, load: float) -> MetricRecommendation:
        """Return the recommendation that applies in place of the latency rule's own. Call it for every decision."""
        if ready != self._ready:
            self._ready, self._ready_since = ready, now
            self._samples.clear()
        if not wanted.mean or wanted.replicas is None:
            return wanted
        self._samples.append(_Sample(wanted.mean, load))
        usual = _Sample(*map(median, zip(*self._samples, strict=True)))
        if wanted.replicas <= current:
            self._note_success(wanted, usual)
            return wanted
        obstacle = self._obstacle(now, wanted.target, current, usual)
        step = current if obstacle else wanted.replicas
        surge = self._for_load(load, wanted.mean / wanted.target)
        if max(step, surge) > current and ready >= current:
            self._step = _Step(ready, _Sample(max(usual.latency_s, wanted.target), max(usual.load, load)))
        measured = f"{wanted.metric}: {wanted.mean:.3g} s, objective {wanted.target:g} s"
        if surge > step:
            return replace(wanted, replicas=surge, why=f"{measured}: it was met at a load of {self._proven_load:.3g} per replica")
        return replace(wanted, replicas=current, why=f"{measured}: {obstacle}") if obstacle else wanted

    def _note_success(self, wanted: MetricRecommendation, usual: _Sample) -> None:
        if usual.latency_s <= wanted.target and usual.load >= LOAD_PER_REPLICA_MIN * self._ready:
            self._proven_load = max(self._proven_load, usual.load / self._ready)
        if len(self._samples) == SAMPLES and usual.latency_s < RECOVERED * wanted.target:
            self._step = None

    def _for_load(self, load: float, ratio: float) -> int:
        """Return the replicas that the load has needed before, but grow no more than the latency has."""
        return round_up(min(load / self._proven_load, ratio * self._ready)) if self._proven_load else 0

    def _obstacle(self, now: float, target_s: float, current: int, usual: _Sample) -> str:
        """Return why there must be no further step now, or an empty string."""
        if self._ready < current:
            return "waiting for the replicas that are starting"
        step = self._step
        if step is None or self._ready <= step.ready:
            return ""
        if len(self._samples) < SAMPLES_MIN or now - self._ready_since < SETTLE_S:
            return "measuring the effect of the last replicas"
        if usual.latency_s <= target_s:
            return "it is usually met"
        has_helped = usual.latency_s < step.before.latency_s * (step.ready / self._ready) ** HELPED_EXPONENT
        if has_helped or usual.load > LOAD_GROWTH * step.before.load:
            return ""
        return f"growing from {step.ready:g} to {self._ready:g} replicas has not helped"


class Observation(Struct, frozen=True):
    """The inputs of a scaling decision.

    - `replicas`: the current desired count.
    - `readings`: one per reporting replica.
    - `load`: total demand in the forecast's metric, or None if unreported.
    - `stalled_s`: time since the service was last in use.
    - `silent`: replicas that stopped reporting without leaving, and may still be serving.
    - `each`: mean capacity of a reporting replica, which exceeds 1 with larger pools.
    - `asked`: whether the service has any demand, regardless of the forecast's metric.
    - `least`, `because`: an imposed minimum count and its reason.
    - `counted_s`: the time over which arrivals were counted to get `load`, or 0 if it is not such a sample.
    """

    replicas: int
    readings: tuple[Reading, ...]
    load: float | None = None
    stalled_s: float = 0.0
    silent: int = 0
    each: float = 1.0
    asked: bool = False
    least: int = 0
    because: str = ""
    counted_s: float = 0.0


class Decision(Struct, frozen=True):
    """A scaling decision.

    `replicas` is the new desired count, `asked` the count before stabilization and bounds, and `predicted_load` the load provisioned for.
    """

    before: int
    replicas: int
    asked: int
    load: float | None
    predicted_load: float | None
    reasons: tuple[str, ...]
    mix: Mix | None = None


def horizon(policy: Policy) -> int:
    """Return the forecast horizon in minutes: startup and reporting time, plus one for the age of the last complete minute."""
    return 1 + ceil((policy.start_up + REPORTED_S) / 60)


class Engine:
    """Makes one service's scaling decisions. `now` is monotonic seconds and `wall` is Unix time."""

    def __init__(self, policy: Policy, forecaster: Forecaster | None = None) -> None:
        self.policy = policy
        self.forecaster = forecaster or Seasonal(horizon(policy), (policy.forecast.quantile,))
        self.replica_capacity = 0.0
        """The learned load per replica at its targets, or 0 if unknown."""
        self._capacity_weight = CAPACITY_DECAY
        """Of the next sample. It falls from 1, so that the first samples count equally."""
        self.pace = Stabilizer()
        self._latency_steps = {target.metric: LatencySteps() for target in policy.metrics if target.metric in LATENCIES}
        self._minute = -1
        self._loads: list[float] = []

    def decide(self, now: float, wall: float, seen: Observation) -> Decision:
        """Make a decision. Call at each interval, and report the actual change to `pace.changed`."""
        policy, current = self.policy, seen.replicas
        if seen.load is not None:
            self._learn(wall, seen.load)
        wants = tuple(self._want(now, target, seen) for target in policy.metrics)
        reasons = [one.why for one in wants]
        if current == 0 and policy.min_replicas:
            return Decision(0, 0, 0, seen.load, None, ("disabled: scaled to 0 replicas externally, below min_replicas",))
        if not policy.min_replicas and (current == 0 or (seen.stalled_s >= policy.idle and not seen.least)):
            return self._at_zero(seen)
        known = [one.replicas for one in wants if one.replicas is not None]
        recommended = max(known, default=current)
        if len(known) < len(wants) and recommended < current:
            recommended = current
            reasons.append("no scale-down while a metric is missing")
        if seen.silent and recommended < current:
            recommended = current
            reasons.append(f"no scale-down with {plural(seen.silent, 'replica')} not reporting")
        ahead = self._ahead(seen, wants, reasons) if policy.forecast.enabled else None
        if ahead is not None:
            recommended = max(recommended, ahead[0])
        if recommended < seen.least:
            recommended = seen.least
            reasons.append(f"{seen.least} at least: {seen.because}")
        steady = self.pace.steady(now, current, recommended, policy.behavior)
        if steady != recommended:
            reasons.append(f"{recommended} recommended, {steady} after the stabilization window")
        # Rounding up exaggerates a small rise, so it is measured before rounding. A latency target or a rollout never waits.
        demand = max(0.0, *(one.exact for one in wants), ahead[2] if ahead is not None else 0.0)
        urgent = seen.least > current or any(not one.exact and (one.replicas or 0) > current for one in wants)
        size = inf if urgent else (demand if recommended > current else steady) - current
        if self.pace.holds_reversal(now, current, recommended, size, policy.behavior) and steady != current:
            reasons.append(f"staying at {current}: a small change of direction must persist for reversal_window")
            steady = current
        if self.pace.holds_single_removal(now, current, recommended, policy.behavior.scale_down) and steady == current - 1:
            reasons.append(f"staying at {current}: a surplus of one replica must persist before it is removed")
            steady = current
        limited = self.pace.limited(now, current, steady, policy.behavior)
        if limited != steady:
            reasons.append(f"limited to {limited} by the behavior policies")
        return self._bounded(seen, limited, recommended, ahead[1] if ahead is not None else None, reasons)

    def _want(self, now: float, target: Target, seen: Observation) -> MetricRecommendation:
        wanted = want(target, seen.replicas, seen.readings, self.policy.behavior, seen.each)
        steps = self._latency_steps.get(target.metric)
        if steps is None:
            return wanted
        ready = round_up(seen.each * sum(reading.ready for reading in seen.readings))
        return steps.review(now, wanted, seen.replicas, ready, seen.load or 0.0)

    def _bounded(self, seen: Observation, desired: int, recommended: int, predicted_load: float | None, reasons: list[str]) -> Decision:
        policy = self.policy
        replicas = max(min(desired, policy.max_replicas), policy.min_replicas, 1)
        if replicas != desired:
            reasons.append(f"limited to {replicas} by min_replicas and max_replicas")
        chosen = mix(replicas, policy.pools, policy.spot_share) if policy.pools else None
        return Decision(seen.replicas, replicas, recommended, seen.load, predicted_load, tuple(reasons), chosen)

    def _at_zero(self, seen: Observation) -> Decision:
        if not seen.load and not seen.asked and not seen.least:
            none = mix(0, self.policy.pools, self.policy.spot_share) if self.policy.pools else None
            reason = f"no request for {seen.stalled_s:.0f} s" if seen.replicas else "no requests"
            return Decision(seen.replicas, 0, 0, seen.load, None, (reason,), none)
        recommended = max(round_up((seen.load or 0.0) / self.replica_capacity) if self.replica_capacity else 1, 1, seen.least)
        counted = seen.load and self.policy.forecast.metric == "requests"
        reason = f"{seen.load:.3g} requests per second" if counted else seen.because or "a waiting request or a wake-up call"
        return self._bounded(seen, recommended, recommended, None, [f"woken: {reason} and no replica"])

    def _learn(self, wall: float, load: float) -> None:
        """Feed the forecaster each minute's mean load."""
        minute = int(wall // 60)
        if minute != self._minute and self._loads:
            self.forecaster.learn(self._minute, sum(self._loads) / len(self._loads))
            self._loads.clear()
        self._minute = minute
        self._loads.append(load)

    def _learn_capacity(self, load_per_replica: float) -> None:
        weight = self._capacity_weight if self.replica_capacity else 1.0
        self.replica_capacity += (load_per_replica - self.replica_capacity) * weight
        self._capacity_weight = max(weight / (1 + weight), CAPACITY_DECAY)

    def _ahead(self, seen: Observation, wants: tuple[MetricRecommendation, ...], reasons: list[str]) -> tuple[int, float, float] | None:
        """Replicas for the expected load, that load, and the replicas before rounding. Capacity per replica is learned while no metric
        is saturated, so a spike counts at once, however little of it a saturated processor shows."""
        needed = max((one.exact for one in wants), default=0.0)
        if not seen.load or not needed:
            return None
        ready = seen.each * sum(reading.ready for reading in seen.readings)
        if IDLE * ready <= needed <= SATURATED * ready:
            self._learn_capacity(seen.load / needed)
        if not self.replica_capacity:
            return None
        predicted = self.forecaster.ahead(self.policy.forecast.quantile)
        load = max(predicted or 0.0, _without_noise(seen.load, needed * self.replica_capacity, seen.counted_s))
        exact = min(load / self.replica_capacity, needed * self.policy.forecast.growth_max)
        current = seen.replicas
        replicas = current if current and tolerated(exact / current, self.policy.behavior) else round_up(exact)
        forecast_text = "no forecast yet" if predicted is None else f"{predicted:.3g} in {horizon(self.policy)} minutes"
        reasons.append(
            f"{self.policy.forecast.metric}: {seen.load:.3g} now, {forecast_text}, {self.replica_capacity:.3g} per replica: {exact:.1f}"
        )
        return replicas, load, exact


def _without_noise(load: float, expected: float, counted_s: float) -> float:
    """Return the load, or else the one that the metrics imply if chance explains the excess. Few arrivals make a noisy rate."""
    if not counted_s:
        return load
    noise = (SPIKE_SIGMAS * sqrt(expected * counted_s) + SPIKE_ARRIVALS) / counted_s
    return min(load, expected) if load <= expected + noise else load
