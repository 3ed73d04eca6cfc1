"""Metrics for each shard set that this agent uses."""

from typing import TYPE_CHECKING, Final

from agent.core.placement.slots import SLOTS
from agent.framework.metrics import Families, MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.fleet.shards.service import Sharding
    from agent.proxy.shards.shard_set import ShardSet


METRICS: Final[MetricDefinitions] = {}
_SET: MetricSource[ShardSet] = MetricSource(METRICS, "set")

_SET.gauge(
    "pilotfish_shards_map_version",
    "Version of the shard map in use; 0 if there is none",
    lambda shards: shards.table.version if shards.table is not None else 0,
)
_SET.gauge(
    "pilotfish_shards_owned_share",
    "Fraction of the set's slots owned by this instance",
    lambda shards: sum(shard.end - shard.start for shard in shards.table_shards() if shard.mine) / SLOTS,
)
_SET.gauge("pilotfish_shards_waiting", "Requests waiting for a slice handoff", lambda shards: shards.waiting)
_SET.counter("pilotfish_shards_held", "Requests that waited for a slice handoff", lambda shards: shards.held)
_SET.counter("pilotfish_shards_redirected", "Not-owner responses received from other agents", lambda shards: shards.redirected)
_SET.counter(
    "pilotfish_shards_refused", "Requests rejected because this agent did not own the slice or had no lease", lambda shards: shards.refused
)
_SET.counter("pilotfish_shards_requests_aborted", "Requests aborted by lease expiry or a slice handoff", lambda shards: shards.cut)


def shard_metrics(families: Families, sharding: Sharding) -> None:
    for name, member in sorted(sharding.members.items()):
        _SET.collect(families, member.shards, name)
