"""Stored shard policies, placement history and operator overrides."""

from typing import Literal

from msgspec import Struct

from agent.core.placement.document import Mode
from agent.core.placement.model import Rules
from agent.core.placement.poison_keys import OwnerCrash
from agent.core.units import Duration, Positive, Share


class ShardPolicy(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How a set is placed. One that agents name and nobody has said anything of has the defaults."""

    mode: Mode = "affinity"
    """affinity: the same instance for the same key, any other where that one does not answer. slices: instances have state for their keys,
    which are placed by load. exclusive: as slices, and never two instances for a key at a time."""
    silent_owners: Literal["replace", "keep"] = "replace"
    """For exclusive sets, what becomes of an owner that no coordinator hears. replace: it stops answering when its lease ends (3.5 s), and
    others have its shards after 4 s. keep: it goes on for as long as it takes, and nobody gets its shards before it is back or somebody
    says that it is gone (`pilotfish shards bury`)."""
    replicas: Positive = 1
    """Owners of each slice, in different zones where there are enough. For mode slices."""
    replicas_max: Positive = 1
    """A single slot that is too hot for one owner gets up to so many. For mode slices."""
    churn_max: Share = 0.09
    """Share of the keys that one plan may move to even out load."""
    tolerance: Share = 0.05
    """An instance this far above the mean load is left alone."""
    interval: Duration = 60.0
    """How often load is evened out. Failures are answered at once."""
    hold: Duration = 10.0
    """How long requests wait for a shard that is between owners."""
    drain: Duration = 10.0
    """How long an owner may finish what it has begun when an exclusive shard moves."""
    deadly_hosts: Positive = 3
    """Keys that so many instances had when they died, within `deadly_window`, are not given to another one."""
    deadly_window: Duration = 600.0

    def rules(self) -> Rules:
        """For the planner."""
        several = self.mode == "slices"
        return Rules(
            replicas=self.replicas if several else 1,
            replicas_max=max(self.replicas, self.replicas_max) if several else 1,
            churn_max=self.churn_max,
            tolerance=self.tolerance,
        )


class PlacementHistory(Struct, frozen=True):
    """Of a set, besides its map."""

    deaths: tuple[OwnerCrash, ...] = ()
    version: int = 1


class OperatorOverrides(Struct, frozen=True):
    """What people have said of agents, for all sets, with the Unix time. drained: to own no shards. buried: gone for good, whatever their
    silence may mean."""

    drained: dict[str, float] = {}
    buried: dict[str, float] = {}
    version: int = 1
