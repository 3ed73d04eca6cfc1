"""Stored scaling policies and decisions."""

import re
from typing import Final, Literal

from msgspec import Struct

from agent.core.scaling.policy import Policy, problems

NAME: Final = re.compile(r"[0-9a-z]([0-9a-z.-]{0,251}[0-9a-z])?")
"""Of things in Kubernetes: a DNS subdomain."""
URL: Final = re.compile(r"https?://[^\s/]+(/\S*)?")


class Scaled(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A resource with a scale subresource."""

    namespace: str
    name: str
    """Of the only one, or of the first pool's."""
    kind: Literal["deployments", "statefulsets", "replicasets"] = "deployments"
    pools: dict[str, str] = {}
    """The other pools' names to their resources."""


class ScalingPolicy(Policy, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How a service is scaled, and who does it."""

    apply: bool = False
    """Without it the coordinator only says what it would do."""
    kubernetes: Scaled | None = None
    """What is scaled by the coordinator itself."""
    webhook: str = ""
    """URL that is told of each change that is to be made."""


class ScalingDecision(Struct, frozen=True, kw_only=True):
    """A decision, as it is remembered. at: Unix time. applied: somebody was told to do it. error: why it was not done."""

    at: float
    before: int
    replicas: int
    applied: bool = False
    reasons: tuple[str, ...] = ()
    error: str = ""


class ScalingStatus(Struct, frozen=True, kw_only=True):
    """How a service stands, for every replica of the coordinator. at: Unix time of the last decision. history: changes, the latest last."""

    at: float
    current: int
    replicas: int
    reasons: tuple[str, ...] = ()
    load: float | None = None
    load_ahead: float | None = None
    carried: float = 0.0
    """Requests a second that a replica has at its targets; 0: not known yet."""
    price_hour: float | None = None
    pools: dict[str, int] = {}
    spot: float = 0.0
    """Share of the capacity that may be taken away at any time."""
    lost_hour: float = 0.0
    """Replicas that are taken away in an hour, as is to be expected."""
    told: int | None = None
    """As `Keeper.told`."""
    history: tuple[ScalingDecision, ...] = ()
    version: int = 1


def contradictions(policy: ScalingPolicy) -> list[tuple[str, str]]:
    """(path, what was found and expected)."""
    found = problems(policy)
    scaled = policy.kubernetes
    if scaled is not None:
        names = {"namespace": scaled.namespace, "name": scaled.name, **{f"pools.{pool}": name for pool, name in scaled.pools.items()}}
        found += [
            (f"kubernetes.{path}", f"found {name[:80]!r}, expected a valid Kubernetes name")
            for path, name in names.items()
            if NAME.fullmatch(name) is None
        ]
        others = {pool.name for pool in policy.pools[1:]}
        if set(scaled.pools) != others:
            found.append(("kubernetes.pools", f"found {sorted(scaled.pools)}, expected those after the first: {sorted(others)}"))
    if policy.webhook and URL.fullmatch(policy.webhook) is None:
        found.append(("webhook", f"found {policy.webhook[:80]!r}, expected a URL"))
    return found
