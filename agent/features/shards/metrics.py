"""Metrics for each shard set that this agent uses."""

from typing import TYPE_CHECKING, Final

from agent.framework.metrics import Families, MetricDefinitions

if TYPE_CHECKING:
    from agent.features.shards.service import Sharding

PREFIX: Final = "pilotfish_shards_"
_SET: Final = ("set",)
METRICS: Final[MetricDefinitions] = {
    PREFIX + "map_version": ("gauge", _SET, "Version of the shard map in use; 0 if there is none"),
    PREFIX + "owned_share": ("gauge", _SET, "Fraction of the set's slots owned by this instance"),
    PREFIX + "waiting": ("gauge", _SET, "Requests waiting for a slice handoff"),
    PREFIX + "held": ("counter", _SET, "Requests that waited for a slice handoff"),
    PREFIX + "redirected": ("counter", _SET, "Not-owner responses received from other agents"),
    PREFIX + "refused": ("counter", _SET, "Requests rejected because this agent did not own the slice or had no lease"),
    PREFIX + "requests_aborted": ("counter", _SET, "Requests aborted by lease expiry or a slice handoff"),
}


def shard_metrics(families: Families, sharding: "Sharding") -> None:
    for name, member in sorted(sharding.members.items()):
        shards = member.shards
        labels = (name,)
        mine = sum(one.end - one.start for one in shards.table_shards() if one.mine)
        families.add(PREFIX + "map_version", labels, shards.table.version if shards.table is not None else 0)
        families.add(PREFIX + "owned_share", labels, mine / 16_384)
        families.add(PREFIX + "waiting", labels, shards.waiting)
        for what in ("held", "redirected", "refused"):
            families.add(PREFIX + what, labels, getattr(shards, what))
        families.add(PREFIX + "requests_aborted", labels, shards.cut)
