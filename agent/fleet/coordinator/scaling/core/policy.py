"""The user's scaling policy, using Kubernetes HPA (autoscaling/v2) terms where they exist."""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from agent.core.units import Count, Duration, Positive, Share

LATENCIES: Final = ("p50_s", "p99_s", "queue_time_s")
"""Metrics that do not shrink in proportion to replicas; `agent.fleet.coordinator.scaling.core.targets.latency` has the rule for them."""
TARGETS_MAX: Final = 16
POOLS_MAX: Final = 8
STEPS_MAX: Final = 8
REPLICAS_MAX: Final = 100_000


class Target(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A metric and its target value per replica."""

    metric: str
    """`cpu`, `memory` and `ai` (fractions), `in_flight`, `queue`, `requests` (per second), `p50_s` or `p99_s`; or any reported number by
    section and name (`vitals.loop_lag_ms`).
    """
    value: Annotated[float, Meta(extra={"unit": "share"})]
    """The target mean over the replicas, in the metric's unit (70% is 0.7). For a latency, the SLO."""
    of: Literal["request", "limit"] = "request"
    """What a pod's `cpu` or `memory` is a share of. The HPA uses the request."""


class Step(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The maximum change per period."""

    type: Literal["Pods", "Percent"]
    value: Positive
    period: Duration = 15.0
    """At most 30 minutes."""


class Rules(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Rate limits for one scaling direction."""

    stabilization_window: Duration = 0.0
    """The most conservative recommendation in this window applies: the lowest when scaling up, the highest when scaling down."""
    policies: tuple[Step, ...] = ()
    """Empty means no rate limit."""
    select_policy: Literal["Max", "Min", "Disabled"] = "Max"
    """Selects the policy that allows the largest or smallest change. Disabled forbids this direction."""
    tolerance: Share = 0.1
    """Metrics within this share of their target change nothing."""
    reversal_tolerance: Share = 0.0
    """After scaling the other way, a change smaller than this share of the replicas must persist for `reversal_window`."""
    reversal_window: Duration = 0.0
    """At most an hour. In `scale_down`, a surplus of a single replica must also last this long, up to 10 minutes."""


class ScaleUp(Rules, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Rate limits for adding replicas."""

    tolerance: Share = 0.03
    reversal_tolerance: Share = 0.07
    reversal_window: Duration = 3600.0


class ScaleDown(Rules, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Rate limits for removing replicas."""

    stabilization_window: Duration = 120.0
    reversal_tolerance: Share = 0.2
    reversal_window: Duration = 1800.0


class Behavior(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Rules for both directions.

    By default, scale-up is immediate and scale-down waits 2 minutes instead of the HPA's 5, because the forecast anticipates returning
    load.
    """

    scale_up: ScaleUp = ScaleUp()
    scale_down: ScaleDown = ScaleDown()


_ALL: Final = Step(type="Percent", value=100)
HPA_BEHAVIOR: Final = Behavior(
    scale_up=ScaleUp(policies=(_ALL, Step(type="Pods", value=4)), tolerance=0.1, reversal_tolerance=0.0, reversal_window=0.0),
    scale_down=ScaleDown(stabilization_window=300.0, policies=(_ALL,), reversal_tolerance=0.0, reversal_window=0.0),
)
"""What the HPA does by default."""


class Ahead(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Predictive scaling, which starts replicas before the load arrives."""

    enabled: bool = True
    metric: str = "requests"
    """The load metric to forecast. The other metrics are assumed to grow with it."""
    quantile: Share = 0.9
    """The forecast quantile to provision for."""
    growth_max: float = 3.0
    """Limits the forecast to this multiple of the replicas that current metrics require."""


class Pool(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Replicas of one kind: an instance type, on demand or spot."""

    name: str
    price_hour: float
    """Hourly price per replica, in any currency."""
    capacity: float = 1.0
    """Capacity of one replica, relative to a replica of the first pool."""
    max_replicas: Positive = REPLICAS_MAX
    spot: bool = False
    """Whether replicas can be preempted."""
    interruptions_hour: float = 0.05
    """Expected preemptions per spot replica per hour."""


class Policy(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How a service is scaled."""

    min_replicas: Count = 1
    """0 allows scaling to zero after `idle` without requests. The next request wakes the service."""
    max_replicas: Positive
    """Hard limit, which also applies to forecasts."""
    metrics: tuple[Target, ...] = (Target(metric="cpu", value=0.6),)
    """Each metric yields a replica count, and the largest wins."""
    behavior: Behavior = Behavior()
    start_up: Duration = 60.0
    """Time from requesting a replica until it serves. It sets the forecast horizon."""
    idle: Duration = 600.0
    """Time without requests before scaling to zero, if `min_replicas` is 0."""
    forecast: Ahead = Ahead()
    pools: tuple[Pool, ...] = ()
    """Available instance pools. If empty, replicas are identical and unpriced."""
    spot_share: Share = 0.5
    """Maximum fraction of the capacity on spot pools."""


def problems(policy: Policy) -> list[tuple[str, str]]:
    """Return (path, message) for each inconsistency in the policy."""
    errors: list[tuple[str, str]] = []
    if policy.max_replicas > REPLICAS_MAX:
        errors.append(("max_replicas", f"found {policy.max_replicas}, expected at most {REPLICAS_MAX}"))
    if policy.min_replicas > policy.max_replicas:
        errors.append(("min_replicas", f"found {policy.min_replicas}, expected at most max_replicas ({policy.max_replicas})"))
    if not 1 <= len(policy.metrics) <= TARGETS_MAX:
        errors.append(("metrics", f"found {len(policy.metrics)}, expected 1 to {TARGETS_MAX}"))
    names = [target.metric for target in policy.metrics]
    for index, target in enumerate(policy.metrics):
        if not 0 < target.value < float("inf"):
            errors.append((f"metrics[{index}].value", f"found {target.value}, expected more than 0"))
        if target.metric in names[:index]:
            errors.append((f"metrics[{index}].metric", f"{target.metric!r} appears twice"))
    for direction, rules in (("scale_up", policy.behavior.scale_up), ("scale_down", policy.behavior.scale_down)):
        path = f"behavior.{direction}"
        if rules.stabilization_window > 3600:
            errors.append((f"{path}.stabilization_window", f"found {rules.stabilization_window:g} s, expected at most an hour"))
        if rules.reversal_window > 3600:
            errors.append((f"{path}.reversal_window", f"found {rules.reversal_window:g} s, expected at most an hour"))
        if len(rules.policies) > STEPS_MAX:
            errors.append((f"{path}.policies", f"found {len(rules.policies)}, expected at most {STEPS_MAX}"))
        for index, step in enumerate(rules.policies):
            if not 1 <= step.period <= 1800:
                errors.append((f"{path}.policies[{index}].period", f"found {step.period:g} s, expected 1 s to 30 minutes"))
    if not 1 <= policy.forecast.growth_max < float("inf"):
        errors.append(("forecast.growth_max", f"found {policy.forecast.growth_max}, expected at least 1"))
    if not 0.5 <= policy.forecast.quantile <= 0.99:
        errors.append(("forecast.quantile", f"found {policy.forecast.quantile}, expected 0.5 to 0.99"))
    errors.extend(_pool_problems(policy))
    return errors


def _pool_problems(policy: Policy) -> list[tuple[str, str]]:
    errors: list[tuple[str, str]] = []
    if len(policy.pools) > POOLS_MAX:
        errors.append(("pools", f"found {len(policy.pools)}, expected at most {POOLS_MAX}"))
    names = [pool.name for pool in policy.pools]
    for index, pool in enumerate(policy.pools):
        path = f"pools[{index}]"
        if not pool.name or pool.name in names[:index]:
            errors.append((f"{path}.name", f"found {pool.name!r}, expected a unique name"))
        if not 0 <= pool.price_hour < float("inf"):
            errors.append((f"{path}.price_hour", f"found {pool.price_hour}, expected 0 or more"))
        if not 0 < pool.capacity < float("inf"):
            errors.append((f"{path}.capacity", f"found {pool.capacity}, expected more than 0"))
        if not 0 <= pool.interruptions_hour < float("inf"):
            errors.append((f"{path}.interruptions_hour", f"found {pool.interruptions_hour}, expected 0 or more"))
    if policy.pools and all(pool.spot for pool in policy.pools) and policy.spot_share < 1:
        errors.append(("spot_share", f"found {policy.spot_share:g} with only spot pools, expected an on-demand pool, or 1"))
    return errors
