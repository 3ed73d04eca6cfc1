"""Metrics for each shard set that this agent uses."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.features.shards.service import Sharding

PREFIX: Final = "pilotfish_shards_"
_SET: Final = ("set",)
METRICS: Final[MetricDefinitions] = {
    PREFIX + "map_version": ("gauge", _SET, "The version of the set's map that this agent goes by; 0 while it has none"),
    PREFIX + "owned_share": ("gauge", _SET, "Share of the set's slots that are this agent's instance's, from 0 to 1"),
    PREFIX + "waiting": ("gauge", _SET, "Requests that wait for a slice between owners"),
    PREFIX + "held": ("counter", _SET, "Requests that had to wait so"),
    PREFIX + "redirected": ("counter", _SET, "Answers of other agents that the slice is not theirs"),
    PREFIX + "refused": ("counter", _SET, "Requests that came here for slices that were not this agent's, or without a lease"),
    PREFIX + "cut": ("counter", _SET, "Requests that were ended because the lease was over, or the slice had to go"),
}


def shard_metrics(families: Families, sharding: "Sharding") -> None:
    for name, member in sorted(sharding.members.items()):
        shards = member.shards
        labels = (name,)
        mine = sum(one.end - one.start for one in shards.table_shards() if one.mine)
        families.add(PREFIX + "map_version", labels, shards.table.version if shards.table is not None else 0)
        families.add(PREFIX + "owned_share", labels, mine / 16_384)
        families.add(PREFIX + "waiting", labels, shards.waiting)
        for what in ("held", "redirected", "refused", "cut"):
            families.add(PREFIX + what, labels, getattr(shards, what))
