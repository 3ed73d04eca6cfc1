"""Stored scaling policies and decisions."""

import re
from typing import Any, Final

import msgspec
from msgspec import Struct

from agent.fleet.coordinator.migrations import SCALING_STATUS_NAMES
from agent.fleet.coordinator.scaling.core.policy import Policy, problems
from agent.fleet.coordinator.scaling.core.targets import UTILIZATIONS
from agent.fleet.coordinator.store import lenient

NAME: Final = re.compile(r"[0-9a-z]([0-9a-z.-]{0,251}[0-9a-z])?")
"""A Kubernetes object name (DNS subdomain)."""
KIND: Final = re.compile(r"[a-z][0-9a-z-]{0,62}\.[0-9a-z]([0-9a-z.-]{0,251}[0-9a-z])?")
"""A resource's plural name and its API group."""
SHORT_KINDS: Final = {"deployments": "apps", "statefulsets": "apps", "replicasets": "apps", "rollouts": "argoproj.io"}
"""Resources whose API group need not be given."""
URL: Final = re.compile(r"https?://[^\s/]+(/\S*)?")
MISTAKEN_SHARE: Final = 20.0
"""A target this high is an HPA's `averageUtilization` without its percent sign. It would scale a busy service down."""


class Scaled(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A resource with a scale subresource."""

    namespace: str
    name: str
    """The resource's name. With several pools, that of the first."""
    kind: str = "deployments"
    """One of `SHORT_KINDS`, or PLURAL.GROUP such as `leaderworkersets.leaderworkerset.x-k8s.io`."""
    pools: dict[str, str] = {}
    """Maps each further pool to its resource's name."""


class ScalingPolicy(Policy, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How a service is scaled, and how decisions are applied."""

    apply: bool = False
    """If false, the coordinator only recommends."""
    kubernetes: Scaled | None = None
    """The resource that the coordinator scales directly."""
    webhook: str = ""
    """URL that receives each change to apply."""


class ScalingDecision(Struct, frozen=True, kw_only=True):
    """A history entry. `at` is Unix time, `applied` whether Kubernetes or the webhook accepted it, and `error` why not."""

    at: float
    before: int
    replicas: int
    applied: bool = False
    reasons: tuple[str, ...] = ()
    error: str = ""


class ScalingStatus(Struct, frozen=True, kw_only=True, rename=SCALING_STATUS_NAMES):
    """A service's status, readable by every replica. `at` is the Unix time of the last decision; `history` is oldest first."""

    at: float
    current: int
    replicas: int
    reasons: tuple[str, ...] = ()
    load: float | None = None
    predicted_load: float | None = None
    replica_capacity: float = 0.0
    """Requests per second that one replica handles at its targets, or 0 if unknown."""
    price_hour: float | None = None
    pools: dict[str, int] = {}
    spot: float = 0.0
    """Fraction of the capacity that is preemptible."""
    preemptions_per_hour: float = 0.0
    """Expected number of replicas preempted per hour."""
    pending_replicas: int | None = None
    """The persisted value of `Autoscaler.pending_replicas`."""
    history: tuple[ScalingDecision, ...] = ()
    version: int = 1
    namespaces: tuple[str, ...] = ()
    """The Kubernetes namespaces whose pods count as replicas. Empty until one has been seen."""


def read_stored_policy(data: bytes) -> ScalingPolicy:
    """Decode a policy from the store. Until 0.8, a target had no `of`, and meant the limit. Raises msgspec.MsgspecError."""
    fields = msgspec.json.decode(data, type=dict[str, Any])
    targets = msgspec.convert(fields.get("metrics", []), list[dict[str, Any]])
    for target in targets:
        if target.get("metric") in UTILIZATIONS:
            target.setdefault("of", "limit")
    if targets:
        fields["metrics"] = targets
    return lenient.read(msgspec.json.encode(fields), ScalingPolicy)


def contradictions(policy: ScalingPolicy) -> list[tuple[str, str]]:
    """Return (path, message) for each inconsistency in the policy."""
    found = problems(policy)
    for target in policy.metrics:
        if target.metric in UTILIZATIONS and target.value >= MISTAKEN_SHARE:
            found.append((f"metrics.{target.metric}", f"found {target.value:g}, expected a share such as 0.7 or 70%"))
    scaled = policy.kubernetes
    if scaled is not None:
        names = {"namespace": scaled.namespace, "name": scaled.name, **{f"pools.{pool}": name for pool, name in scaled.pools.items()}}
        found += [
            (f"kubernetes.{path}", f"found {name[:80]!r}, expected a valid Kubernetes name")
            for path, name in names.items()
            if NAME.fullmatch(name) is None
        ]
        if scaled.kind not in SHORT_KINDS and KIND.fullmatch(scaled.kind) is None:
            found.append(("kubernetes.kind", f"found {scaled.kind[:80]!r}, expected {', '.join(SHORT_KINDS)} or PLURAL.GROUP"))
        others = {pool.name for pool in policy.pools[1:]}
        if set(scaled.pools) != others:
            found.append(("kubernetes.pools", f"found {sorted(scaled.pools)}, expected those after the first: {sorted(others)}"))
    if policy.webhook and URL.fullmatch(policy.webhook) is None:
        found.append(("webhook", f"found {policy.webhook[:80]!r}, expected a URL"))
    return found
