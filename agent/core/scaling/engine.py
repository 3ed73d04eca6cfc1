"""Decides a service's replica count and explains the decision.

It takes the larger of current demand (`targets`) and the demand expected once a new replica is ready (`forecast`), then applies the
policy's rate limits and bounds.
"""

from math import ceil, inf
from typing import Final

from msgspec import Struct

from agent.core.scaling.forecast import Forecaster, Seasonal
from agent.core.scaling.policy import Policy
from agent.core.scaling.pools import Mix, mix
from agent.core.scaling.stabilization import Stabilizer
from agent.core.scaling.targets import MetricRecommendation, Reading, tolerated, want, whole
from agent.core.text import plural

REPORTED_S: Final = 30.0
"""Until a report of the load is in a decision: what is added to the start-up when looking ahead."""
CARRIED_FADE: Final = 0.02
"""What a replica carries is learnt over so many decisions: one in fifty."""
IDLE: Final = 0.01
"""Below this share of its target a metric says nothing of what a replica carries."""
SATURATED: Final = 1.3
"""Replicas that are so far above their target say nothing of how many requests one carries."""


class Observation(Struct, frozen=True):
    """replicas: that there should be, as was wished last. readings: of those that said something. load: all that is asked of the service,
    in the forecast's metric, whoever counts it; None: nobody says. stalled_s: how long there was no request. silent: of the replicas, those
    that are heard no more and did not say that they go: they may be serving. each: how many replicas one that reports counts as, on
    average: those of larger pools carry more. asked: somebody asks for the service, whatever the forecast's metric is. least: there are to
    be so many, whatever is measured, for the reason `because`."""

    replicas: int
    readings: tuple[Reading, ...]
    load: float | None = None
    stalled_s: float = 0.0
    silent: int = 0
    each: float = 1.0
    asked: bool = False
    least: int = 0
    because: str = ""


class Decision(Struct, frozen=True):
    """replicas: that there should be from now on. asked: what would be without pace and bounds. load_ahead: what was prepared for."""

    before: int
    replicas: int
    asked: int
    wants: tuple[MetricRecommendation, ...]
    load: float | None
    load_ahead: float | None
    reasons: tuple[str, ...]
    mix: Mix | None = None


def horizon(policy: Policy) -> int:
    """Minutes to look ahead: the last whole minute of load is up to one old, and a replica that is wished for now has to start."""
    return 1 + ceil((policy.start_up + REPORTED_S) / 60)


class Engine:
    """Of one service. now: monotonic seconds; wall: Unix time."""

    def __init__(self, policy: Policy, forecaster: Forecaster | None = None) -> None:
        self.policy = policy
        self.forecaster = forecaster or Seasonal(horizon(policy), (policy.forecast.quantile,))
        self.carried = 0.0
        """The load that a replica has at its targets, as learnt; 0: not known yet."""
        self.pace = Stabilizer()
        self._minute = -1
        self._loads: list[float] = []

    def decide(self, now: float, wall: float, seen: Observation) -> Decision:
        """To be called at each interval with what is known. Tell `pace.changed` what became of it."""
        policy, current = self.policy, seen.replicas
        if seen.load is not None:
            self._learn(wall, seen.load)
        wants = tuple(want(target, current, seen.readings, policy.behavior, seen.each) for target in policy.metrics)
        reasons = [one.why for one in wants]
        if current == 0 and policy.min_replicas:
            return Decision(0, 0, 0, wants, seen.load, None, ("disabled: scaled to 0 replicas externally, below min_replicas",))
        if not policy.min_replicas and (current == 0 or (seen.stalled_s >= policy.idle and not seen.least)):
            return self._at_zero(seen, wants)
        known = [one.replicas for one in wants if one.replicas is not None]
        asked = max(known, default=current)
        if len(known) < len(wants) and asked < current:
            asked = current
            reasons.append("no scale-down while a metric is missing")
        if seen.silent and asked < current:
            asked = current
            reasons.append(f"no scale-down with {plural(seen.silent, 'replica')} not reporting")
        ahead = self._ahead(seen, wants, reasons) if policy.forecast.enabled else None
        if ahead is not None:
            asked = max(asked, ahead[0])
        if asked < seen.least:
            asked = seen.least
            reasons.append(f"{seen.least} at least: {seen.because}")
        steady = self.pace.steady(now, current, asked, policy.behavior)
        if steady != asked:
            reasons.append(f"{asked} recommended, {steady} after the stabilization window")
        # Rounding up exaggerates a small rise, so it is measured before rounding. A latency target or a rollout never waits.
        demand = max(0.0, *(one.exact for one in wants), ahead[2] if ahead is not None else 0.0)
        urgent = seen.least > current or any(not one.exact and (one.replicas or 0) > current for one in wants)
        size = inf if urgent else (demand if asked > current else steady) - current
        if self.pace.holds_reversal(now, current, asked, size, policy.behavior) and steady != current:
            reasons.append(f"staying at {current}: a small change of direction must persist for reversal_window")
            steady = current
        if self.pace.holds_single_removal(now, current, asked, policy.behavior.scale_down) and steady == current - 1:
            reasons.append(f"staying at {current}: a surplus of one replica must persist before it is removed")
            steady = current
        limited = self.pace.limited(now, current, steady, policy.behavior)
        if limited != steady:
            reasons.append(f"limited to {limited} by the behavior policies")
        return self._within(seen, limited, asked, wants, ahead[1] if ahead is not None else None, reasons)

    def _within(
        self,
        seen: Observation,
        wished: int,
        asked: int,
        wants: tuple[MetricRecommendation, ...],
        load_ahead: float | None,
        reasons: list[str],
    ) -> Decision:
        policy = self.policy
        replicas = max(min(wished, policy.max_replicas), policy.min_replicas, 1)
        if replicas != wished:
            reasons.append(f"limited to {replicas} by min_replicas and max_replicas")
        chosen = mix(replicas, policy.pools, policy.spot_share) if policy.pools else None
        return Decision(seen.replicas, replicas, asked, wants, seen.load, load_ahead, tuple(reasons), chosen)

    def _at_zero(self, seen: Observation, wants: tuple[MetricRecommendation, ...]) -> Decision:
        if not seen.load and not seen.asked and not seen.least:
            none = mix(0, self.policy.pools, self.policy.spot_share) if self.policy.pools else None
            why = f"no request for {seen.stalled_s:.0f} s" if seen.replicas else "nobody asks"
            return Decision(seen.replicas, 0, 0, wants, seen.load, None, (why,), none)
        asked = max(whole((seen.load or 0.0) / self.carried) if self.carried else 1, 1, seen.least)
        counted = seen.load and self.policy.forecast.metric == "requests"
        why = f"{seen.load:.3g} requests per second" if counted else seen.because or "a wake-up request"
        return self._within(seen, asked, asked, wants, None, [f"woken: {why} and no replica"])

    def _learn(self, wall: float, load: float) -> None:
        """The forecast has a mean of each minute."""
        minute = int(wall // 60)
        if minute != self._minute and self._loads:
            self.forecaster.learn(self._minute, sum(self._loads) / len(self._loads))
            self._loads.clear()
        self._minute = minute
        self._loads.append(load)

    def _ahead(self, seen: Observation, wants: tuple[MetricRecommendation, ...], reasons: list[str]) -> tuple[int, float, float] | None:
        """Replicas for the expected load, that load, and the replicas before rounding. Capacity per replica is learned while no metric
        is saturated, so a spike counts at once, however little of it a saturated processor shows."""
        needed = max((one.exact for one in wants), default=0.0)
        if not seen.load or not needed:
            return None
        ready = seen.each * sum(reading.ready for reading in seen.readings)
        if IDLE * ready <= needed <= SATURATED * ready:
            carries = seen.load / needed
            self.carried += (carries - self.carried) * (CARRIED_FADE if self.carried else 1.0)
        if not self.carried:
            return None
        coming = self.forecaster.ahead(self.policy.forecast.quantile)
        load = max(coming or 0.0, seen.load)
        exact = min(load / self.carried, needed * self.policy.forecast.growth_max)
        current = seen.replicas
        replicas = current if current and tolerated(exact / current, self.policy.behavior) else whole(exact)
        told = "no forecast yet" if coming is None else f"{coming:.3g} in {horizon(self.policy)} minutes"
        reasons.append(f"{self.policy.forecast.metric}: {seen.load:.3g} now, {told}, {self.carried:.3g} per replica: {exact:.1f}")
        return replicas, load, exact
