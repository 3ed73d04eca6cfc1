"""Stored shard policies, placement history and operator overrides."""

from collections.abc import Container
from typing import Any, Literal

from msgspec import Struct, structs

from agent.core.former_names import SHARD_POLICY
from agent.core.placement.document import Mode
from agent.core.placement.model import Rules
from agent.core.placement.poison_keys import OwnerCrash
from agent.core.units import Duration, Positive, Share


class ShardPolicy(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A set's placement policy. Sets that agents report use the defaults until an operator sets one."""

    mode: Mode = "affinity"
    """affinity: a key goes to the same instance, or to any other if that one fails. slices: instances hold state for their keys, which are
    placed by load. exclusive: like slices, with at most one instance per key at any time.
    """
    silent_owners: Literal["replace", "keep"] = "replace"
    """What happens to an exclusive owner that loses contact with the coordinator. replace: it stops serving when its lease ends (3.5 s),
    and its shards are reassigned after 4 s. keep: it keeps serving, and its shards stay until it returns or an operator declares it gone
    (`pilotfish shards bury`).
    """
    replicas: Positive = 1
    """Owners per slice, in different zones where possible. Slices mode only."""
    replicas_max: Positive = 1
    """Maximum owners of a single slot that is too hot for one. Slices mode only."""
    churn_max: Share = 0.09
    """Fraction of the keys that one plan may move to rebalance load."""
    tolerance: Share = 0.05
    """How far above the mean an instance's load may be without rebalancing."""
    interval: Duration = 60.0
    """Rebalancing interval. Failures are handled immediately."""
    hold: Duration = 10.0
    """How long requests wait for a shard that is between owners."""
    drain: Duration = 90.0
    """How long an owner has to finish in-flight requests when an exclusive shard moves. The default covers a model's reply. Long polls and
    event subscriptions get at most `hold`. In every mode, it also limits the wait for a pause in which to close a WebSocket.
    """
    deadly_hosts: Positive = 3
    """Keys are quarantined once this many instances have crashed while holding them, within `deadly_window`."""
    deadly_window: Duration = 600.0
    """Stored policies keep these two names, because coordinators of earlier releases read them."""

    def as_json(self) -> dict[str, Any]:
        """The policy as the API returns it, with both names of each renamed field."""
        fields = {name: getattr(self, name) for name in ShardPolicy.__struct_fields__}
        return fields | {plain: fields[former] for former, plain in SHARD_POLICY.items()}

    def rules(self) -> Rules:
        """Return the planner's rules for this policy."""
        several = self.mode == "slices"
        return Rules(
            replicas=self.replicas if several else 1,
            replicas_max=max(self.replicas, self.replicas_max) if several else 1,
            churn_max=self.churn_max,
            tolerance=self.tolerance,
        )


class PolicyUpdate(ShardPolicy, frozen=True, kw_only=True):
    """A policy as an operator sends it."""

    quarantine_crashes: Positive | None = None
    quarantine_window: Duration | None = None
    namespaces: tuple[str, ...] | None = None
    """The Kubernetes namespaces whose pods may own shards. It is stored in `PlacementHistory`."""

    def stored(self, sent: Container[str], current: ShardPolicy) -> ShardPolicy:
        """A client that reads, edits and writes a policy sends both names of a field, so the name whose value changed wins.

        Raises ValueError if both changed, to different values.
        """
        fields = structs.asdict(self)
        del fields["namespaces"]
        for former, plain in SHARD_POLICY.items():
            value = fields.pop(plain)
            if value is None or (former in sent and value == getattr(current, former)):
                continue
            if former in sent and fields[former] not in (value, getattr(current, former)):
                raise ValueError(f"{plain}: found {value:g}, but its former name {former} is {fields[former]:g}; send only {plain}")
            fields[former] = value
        return ShardPolicy(**fields)


class PlacementHistory(Struct, frozen=True):
    """A set's recent owner crashes and its namespaces, stored separately from its map."""

    deaths: tuple[OwnerCrash, ...] = ()
    version: int = 1
    namespaces: tuple[str, ...] = ()
    has_fixed_namespaces: bool = False
    """Whether an operator has named them."""


class OperatorOverrides(Struct, frozen=True):
    """Operator overrides for all sets, as agent → Unix time. `drained` agents own no shards; `buried` ones are permanently gone."""

    drained: dict[str, float] = {}
    buried: dict[str, float] = {}
    version: int = 1
