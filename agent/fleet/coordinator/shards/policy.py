"""Stored shard policies, placement history and operator overrides."""

from typing import Final, Literal

from msgspec import Struct, field

from agent.core.placement.model import Rules
from agent.core.placement.poison_keys import OwnerCrash
from agent.core.units import Duration, Positive, Share
from agent.fleet.coordinator.migrations import OVERRIDE_NAMES, SHARD_POLICY_NAMES
from agent.fleet.placement.document import Mode

QUARANTINE_CRASHES: Final = 3
QUARANTINE_WINDOW_S: Final = 600.0


class ShardPolicy(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, rename=SHARD_POLICY_NAMES):
    """A set's placement policy. Sets that agents report use the defaults until an operator sets one."""

    mode: Mode = "affinity"
    """affinity: a key goes to the same instance, or to any other if that one fails. slices: instances hold state for their keys, which are
    placed by load. exclusive: like slices, with at most one instance per key at any time.
    """
    silent_owners: Literal["replace", "keep"] = "replace"
    """What happens to an exclusive owner that loses contact with the coordinator. replace: it stops serving when its lease ends (3.5 s),
    and its shards are reassigned after 4 s. keep: it keeps serving, and its shards stay until it returns or an operator declares it gone
    (`pilotfish shards mark-dead`).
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
    quarantine_crashes: Positive = QUARANTINE_CRASHES
    """Keys are quarantined once this many instances have crashed while holding them, within `quarantine_window`."""
    quarantine_window: Duration = QUARANTINE_WINDOW_S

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

    quarantine_crashes: Positive = field(default=QUARANTINE_CRASHES, name="quarantine_crashes")
    quarantine_window: Duration = field(default=QUARANTINE_WINDOW_S, name="quarantine_window")
    """Declared again, so that these two do not inherit their stored names."""
    namespaces: tuple[str, ...] | None = None
    """The Kubernetes namespaces whose pods may own shards. It is stored in `PlacementHistory`."""

    def policy(self) -> ShardPolicy:
        return ShardPolicy(**{name: getattr(self, name) for name in ShardPolicy.__struct_fields__})


class PlacementHistory(Struct, frozen=True):
    """A set's recent owner crashes and its namespaces, stored separately from its map."""

    deaths: tuple[OwnerCrash, ...] = ()
    version: int = 1
    namespaces: tuple[str, ...] = ()
    has_fixed_namespaces: bool = False
    """Whether an operator has named them."""


class OperatorOverrides(Struct, frozen=True, rename=OVERRIDE_NAMES):
    """Operator overrides for all sets, as agent → Unix time. `drained` agents own no shards; `removed` ones are permanently gone."""

    drained: dict[str, float] = {}
    removed: dict[str, float] = {}
    version: int = 1
