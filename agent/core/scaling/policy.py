"""The user's scaling policy, using Kubernetes HPA (autoscaling/v2) terms where they exist."""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from agent.core.units import Count, Duration, Positive, Share

LATENCIES: Final = ("p50_s", "p99_s")
"""Metrics that do not shrink in proportion to replicas; `agent.core.scaling.targets.latency` has the rule for them."""
TARGETS_MAX: Final = 16
POOLS_MAX: Final = 8
STEPS_MAX: Final = 8
REPLICAS_MAX: Final = 100_000


class Target(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A metric and what it should be on each replica."""

    metric: str
    """`cpu` and `memory` (shares), `in_flight`, `queue`, `requests` (a second), `ai` (a share), `p50_s`, `p99_s`; or any number that agents
    report, by its section and name (`vitals.loop_lag_s`)."""
    value: Annotated[float, Meta(extra={"unit": "share"})]
    """The mean over the replicas that is aimed at, in the metric's own unit (70% is 0.7); of a latency, what is promised (the SLO)."""


class Step(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How much may change within a period."""

    type: Literal["Pods", "Percent"]
    value: Positive
    period: Duration = 15.0
    """At most 30 minutes."""


class Rules(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How fast one direction may go."""

    stabilization_window: Duration = 0.0
    """The most careful recommendation of so long counts: the least on the way up, the largest on the way down."""
    policies: tuple[Step, ...] = ()
    """None: as fast as is wanted."""
    select_policy: Literal["Max", "Min", "Disabled"] = "Max"
    """Of several: what allows the larger or the smaller change. Disabled: this direction never."""
    tolerance: Share = 0.1
    """Metrics within this share of their target change nothing."""
    reversal_tolerance: Share = 0.0
    """After scaling the other way, a change smaller than this share of the replicas must persist for `reversal_window`."""
    reversal_window: Duration = 0.0
    """At most an hour. In `scale_down`, a surplus of a single replica must also last this long, up to 10 minutes."""


class Behavior(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Both directions. By default replicas come at once and go after 2 minutes, not 5: the forecast looks ahead for what a longer window
    waits for."""

    scale_up: Rules = Rules(tolerance=0.03, reversal_tolerance=0.07, reversal_window=3600.0)
    scale_down: Rules = Rules(stabilization_window=120.0, reversal_tolerance=0.2, reversal_window=1800.0)


HPA_BEHAVIOR: Final = Behavior(
    scale_up=Rules(policies=(Step(type="Percent", value=100), Step(type="Pods", value=4))),
    scale_down=Rules(stabilization_window=300.0, policies=(Step(type="Percent", value=100),)),
)
"""What the HPA does by default."""


class Ahead(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Looking ahead: replicas are there when the load comes, not a start-up later."""

    enabled: bool = True
    metric: str = "requests"
    """The load whose growth is forecast; what the other metrics ask for grows with it."""
    quantile: Share = 0.9
    """How surely the load is to be covered: the share of the times in which it is at most what is prepared for."""
    growth_max: float = 3.0
    """A forecast asks for at most so many times what the metrics ask for now."""


class Pool(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Replicas of one kind: an instance type, on demand or spot."""

    name: str
    price_hour: float
    """Of one replica, in any currency."""
    capacity: float = 1.0
    """What one replica carries, in replicas of the first pool."""
    max_replicas: Positive = REPLICAS_MAX
    spot: bool = False
    """It may be taken away at any time."""
    interruptions_hour: float = 0.05
    """Of a spot replica: how often it is taken away."""


class Policy(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How a service is scaled."""

    min_replicas: Count = 1
    """0: to none, after `idle` without a request; the first request for it wakes it."""
    max_replicas: Positive
    """Never more, whatever is forecast."""
    metrics: tuple[Target, ...] = (Target(metric="cpu", value=0.6),)
    """Each says how many replicas it needs; the largest number counts."""
    behavior: Behavior = Behavior()
    start_up: Duration = 60.0
    """From the wish for a replica until it serves: how far ahead to look."""
    idle: Duration = 600.0
    """With min_replicas 0: none, after so long without a request."""
    forecast: Ahead = Ahead()
    pools: tuple[Pool, ...] = ()
    """What replicas can run on; none: all alike and without a price."""
    spot_share: Share = 0.5
    """At most so much of the capacity on spot pools."""


def problems(policy: Policy) -> list[tuple[str, str]]:
    """Every contradiction: (path, what was found and expected)."""
    found: list[tuple[str, str]] = []
    if policy.max_replicas > REPLICAS_MAX:
        found.append(("max_replicas", f"found {policy.max_replicas}, expected at most {REPLICAS_MAX}"))
    if policy.min_replicas > policy.max_replicas:
        found.append(("min_replicas", f"found {policy.min_replicas}, expected at most max_replicas ({policy.max_replicas})"))
    if not 1 <= len(policy.metrics) <= TARGETS_MAX:
        found.append(("metrics", f"found {len(policy.metrics)}, expected 1 to {TARGETS_MAX}"))
    names = [target.metric for target in policy.metrics]
    for place, target in enumerate(policy.metrics):
        if not 0 < target.value < float("inf"):
            found.append((f"metrics[{place}].value", f"found {target.value}, expected more than 0"))
        if target.metric in names[:place]:
            found.append((f"metrics[{place}].metric", f"{target.metric!r} appears twice"))
    for direction, rules in (("scale_up", policy.behavior.scale_up), ("scale_down", policy.behavior.scale_down)):
        path = f"behavior.{direction}"
        if rules.stabilization_window > 3600:
            found.append((f"{path}.stabilization_window", f"found {rules.stabilization_window:g} s, expected at most an hour"))
        if rules.reversal_window > 3600:
            found.append((f"{path}.reversal_window", f"found {rules.reversal_window:g} s, expected at most an hour"))
        if len(rules.policies) > STEPS_MAX:
            found.append((f"{path}.policies", f"found {len(rules.policies)}, expected at most {STEPS_MAX}"))
        for place, step in enumerate(rules.policies):
            if not 1 <= step.period <= 1800:
                found.append((f"{path}.policies[{place}].period", f"found {step.period:g} s, expected 1 s to 30 minutes"))
    if not 1 <= policy.forecast.growth_max < float("inf"):
        found.append(("forecast.growth_max", f"found {policy.forecast.growth_max}, expected at least 1"))
    if not 0.5 <= policy.forecast.quantile <= 0.99:
        found.append(("forecast.quantile", f"found {policy.forecast.quantile}, expected 0.5 to 0.99"))
    found.extend(_pool_problems(policy))
    return found


def _pool_problems(policy: Policy) -> list[tuple[str, str]]:
    found: list[tuple[str, str]] = []
    if len(policy.pools) > POOLS_MAX:
        found.append(("pools", f"found {len(policy.pools)}, expected at most {POOLS_MAX}"))
    names = [pool.name for pool in policy.pools]
    for place, pool in enumerate(policy.pools):
        path = f"pools[{place}]"
        if not pool.name or pool.name in names[:place]:
            found.append((f"{path}.name", f"found {pool.name!r}, expected a unique name"))
        if not 0 <= pool.price_hour < float("inf"):
            found.append((f"{path}.price_hour", f"found {pool.price_hour}, expected 0 or more"))
        if not 0 < pool.capacity < float("inf"):
            found.append((f"{path}.capacity", f"found {pool.capacity}, expected more than 0"))
        if not 0 <= pool.interruptions_hour < float("inf"):
            found.append((f"{path}.interruptions_hour", f"found {pool.interruptions_hour}, expected 0 or more"))
    if policy.pools and all(pool.spot for pool in policy.pools) and policy.spot_share < 1:
        found.append(("spot_share", f"found {policy.spot_share:g} with only spot pools, expected an on-demand pool, or 1"))
    return found
