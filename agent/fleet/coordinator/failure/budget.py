"""The disruption budget: decides whether one more replica may be drained."""

from collections.abc import Container, Iterable, Sequence
from statistics import fmean
from typing import Final, Literal, NamedTuple

from msgspec import Struct

from agent.fleet.coordinator.anomaly.observations import InsightsReport, Prediction
from agent.fleet.coordinator.failure.config import RecoveryConfig
from agent.fleet.coordinator.failure.tracker import is_memory

HOUR_S: Final = 3_600.0
SATURATION: Final = frozenset(("queue", "pool", "cpu_throttling"))
Phase = Literal["dry_run", "blocked", "draining", "restarting", "replacing", "done", "failed"]
Group = tuple[str, str, str]
"""(service, region, namespace): the replicas that can take over from each other."""
FULL: Final = 0.95
"""No replica is taken beyond this share of its memory limit."""
LOAD_RISE: Final = 1.1
"""A load has risen once it is this many times its lowest earlier value."""
CURABLE_SIGNALS: Final = ("memory", "descriptors", "pool")
"""The signals that a restart cures."""
UTILIZATION_MAX: Final = 0.8
"""No replica is drained if the others would then average more than this share of their capacity."""


class Baseline(NamedTuple):
    """A replica when its load last rose."""

    utilization: float
    levels: dict[str, float]
    """By memory signal, as shares of the limits."""


def levels_of(report: InsightsReport) -> dict[str, float]:
    return {signal: history.peak for signal, history in report.histories.items() if is_memory(signal)}


def next_baseline(baseline: Baseline | None, report: InsightsReport) -> Baseline | None:
    """Call with each of a replica's reports."""
    utilization = report.utilization
    if utilization is None:
        return None
    if baseline is None or utilization > LOAD_RISE * baseline.utilization:
        return Baseline(utilization, levels_of(report))
    return baseline._replace(utilization=min(utilization, baseline.utilization))


def level_with_more_traffic(report: InsightsReport, baseline: Baseline | None, added_share: float) -> float:
    """Estimate whether the remaining replicas have the memory to take over another's traffic.

    A replica's memory is taken to grow in proportion to its traffic, which overestimates the need. The exception is what it has gained
    while its load was level: more requests cannot be the cause of that, so it is a leak or a cache.
    The fullest memory signal's share of its limit, if the replica's traffic grew by `added_share` of itself. 0 if it reports none.
    """
    earlier = baseline.levels if baseline is not None else {}
    expected = [0.0]
    for signal, level in levels_of(report).items():
        settled = report.histories[signal].settled or 0.0
        for_traffic = min(level, max(earlier.get(signal, level), settled))
        expected.append(level + added_share * for_traffic)
    return max(expected)


class RetirementReport(Struct, frozen=True):
    """The report section `retirement`."""

    drained: bool = False
    voter_of: str = ""
    """The ID of the consensus group in which the agent votes."""
    voter_down: bool = False
    indispensable: bool = False
    """The group is too small to commit without this voter."""


def member_report(drained: bool, group: str, me: int, quorum_sets: Iterable[Sequence[int]], alive: Container[int]) -> RetirementReport:
    """The report of a consensus member. The group needs a majority of each of `quorum_sets`."""
    voter_sets = [voters for voters in quorum_sets if me in voters]
    if not voter_sets:
        return RetirementReport(drained)
    voter_down = any(voter not in alive for voters in voter_sets for voter in voters)
    return RetirementReport(drained, group, voter_down, indispensable=any(len(voters) < 3 for voters in voter_sets))


class Replica(NamedTuple):
    agent: str
    instance: int
    available: bool
    insights: InsightsReport
    retirement: RetirementReport = RetirementReport()
    revision: str = ""
    """Identifies its pod's template."""
    baseline: Baseline | None = None


class Recovery(Struct, frozen=True, kw_only=True):
    agent: str
    instance: int
    service: str
    region: str
    pod: str = ""
    namespace: str = ""
    pod_uid: str = ""
    started_at: float
    restarted_at: float = 0.0
    replicas: int
    """Available replicas at the start. The recovery is done once there are as many again."""
    load: float = 0.0
    """The sum of their utilizations at the start."""
    voter_of: str = ""
    drained_until: float = 0.0
    """Set if nothing restarts the instance: when it returns to service, unless it has failed by then."""
    signal: str
    evidence: str
    phase: Phase
    reason: str = ""

    @property
    def group(self) -> Group:
        return self.service, self.region, self.namespace

    @property
    def running(self) -> bool:
        return self.phase in ("draining", "restarting", "replacing")

    @property
    def acted(self) -> bool:
        return self.phase not in ("dry_run", "blocked")

    @property
    def drained_in_vain(self) -> bool:
        """The instance returned to service while its failure was still predicted."""
        return self.drained_until > 0 and self.phase == "done" and bool(self.reason)


def curable(predictions: Iterable[Prediction]) -> list[Prediction]:
    """The predictions that a restart cures. `memory` includes `memory:CONTAINER`."""
    return [prediction for prediction in predictions if is_curable(prediction.signal)]


def is_curable(signal: str) -> bool:
    return ("memory" if signal.startswith("memory:") else signal) in CURABLE_SIGNALS


def total_load(replicas: Sequence[Replica]) -> float | None:
    """The sum of the available replicas' utilizations. Those that report none count as average."""
    loads = [one.insights.utilization for one in replicas if one.available and one.insights.utilization is not None]
    return fmean(loads) * sum(one.available for one in replicas) if loads else None


def quorum_objection(candidate: Replica, recoveries: Iterable[Recovery], config: RecoveryConfig) -> str:
    """A consensus group can span services, so `recoveries` are those of the whole fleet."""
    if config.mode == "drain":  # a drained agent keeps running and voting
        return ""
    if candidate.retirement.indispensable:
        return "its consensus group has no quorum without it"
    group = candidate.retirement.voter_of
    busy = any(one.running and one.voter_of == group and one.agent != candidate.agent for one in recoveries)
    return "another voter of its consensus group is unavailable" if group and (busy or candidate.retirement.voter_down) else ""


def _futility(remaining: Sequence[Replica], config: RecoveryConfig) -> str:
    """Without a restart, moving traffic to replicas that fail too gains nothing, and leaves none to serve when they do."""
    is_futile = config.mode == "drain" and all(curable(one.insights.predictions) for one in remaining)
    return "every other replica is predicted to fail too" if is_futile else ""


def _fullest(remaining: Sequence[Replica], added_share: float) -> float:
    return max(level_with_more_traffic(one.insights, one.baseline, added_share) for one in remaining)


def shortage(recovery: Recovery, replicas: Sequence[Replica], config: RecoveryConfig) -> str:
    """Why a drained instance is needed after all, or an empty string."""
    remaining = [one for one in replicas if one.available and one.agent != recovery.agent]
    if not remaining:
        return "no other replica is available"
    if max(recovery.load, total_load(remaining) or 0.0) / len(remaining) > UTILIZATION_MAX:
        return f"the remaining replicas exceed {UTILIZATION_MAX:.0%} utilization"
    if _fullest(remaining, 0.0) > FULL:
        return "a remaining replica is short of memory"
    quorum_objections = (quorum_objection(one, (), config) for one in replicas if one.agent == recovery.agent)
    return _futility(remaining, config) or next(quorum_objections, "")


def objection(candidate: Replica, replicas: Sequence[Replica], history: Sequence[Recovery], config: RecoveryConfig, now: float) -> str:
    """Why the candidate must stay, or an empty string. `replicas` and `history` are those of its service and region."""
    recent = [recovery for recovery in history if recovery.acted and now - recovery.started_at < HOUR_S]
    away = {one.agent for one in replicas if not one.available} | {recovery.agent for recovery in history if recovery.running}
    remaining = [one for one in replicas if one.agent not in away and one.agent != candidate.agent]
    load = total_load(replicas)
    if any(recovery.phase == "failed" for recovery in recent):
        return "a recovery failed within the last hour"
    if config.mode == "drain" and any(recovery.drained_in_vain for recovery in recent):
        return "a replica was drained in vain within the last hour"
    if len(recent) >= config.per_hour_max:
        return "per_hour_max is reached"
    if len(away) >= config.unavailable_max:
        return "unavailable_max is reached"
    if not remaining:
        return "it is the last available replica in its region"
    if load is None:
        return "the replicas' load is unknown; install metrics-server, or set insights.process, metrics_url or capacity"
    if load / len(remaining) > UTILIZATION_MAX:
        return f"the remaining replicas would exceed {UTILIZATION_MAX:.0%} utilization"
    if _fullest(remaining, 1 / len(remaining)) > FULL:
        return "a remaining replica may lack the memory for its share"
    if any(prediction.signal in SATURATION for one in remaining for prediction in one.insights.predictions):
        return "a remaining replica is predicted to saturate"
    return _futility(remaining, config)
