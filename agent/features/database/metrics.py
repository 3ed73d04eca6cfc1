"""Metrics of the shard router, and of the shards on the process that supervises them."""

from collections import Counter
from typing import TYPE_CHECKING, Final

from agent.framework.metrics import MetricDefinitions, MetricSource

if TYPE_CHECKING:
    from agent.database.backends import Backends
    from agent.database.listener import Listener
    from agent.database.messages import DatabaseStatus


def _statements(backends: Backends) -> dict[str, int]:
    stats = backends.table.stats
    return {"single_shard": stats.single_shard, "cross_shard": stats.cross_shard, "replica": stats.replica}


def _pools(backends: Backends) -> Counter[tuple[str, str]]:
    counts: Counter[tuple[str, str]] = Counter()
    for pool in backends.pools():
        counts[pool.shard, "idle"] += len(pool.idle)
        counts[pool.shard, "busy"] += pool.busy
        counts[pool.shard, "waiting"] += len(pool.waiters)
    return counts


METRICS: Final[MetricDefinitions] = {}
BACKENDS: MetricSource[Backends] = MetricSource(METRICS)
LISTENER: MetricSource[Listener] = MetricSource(METRICS)
SUPERVISOR: MetricSource[DatabaseStatus] = MetricSource(METRICS)

BACKENDS.counter("pilotfish_database_statements", "SQL statements by route: single_shard, cross_shard or replica", _statements, by="route")
BACKENDS.counter(
    "pilotfish_database_errors",
    "SQL statements that were refused, and statements and logins whose shard was unavailable",
    lambda backends: {"refused": backends.table.stats.refused, "unavailable": backends.table.stats.unavailable},
    by="reason",
)
LISTENER.gauge("pilotfish_database_clients", "Connected PostgreSQL clients", lambda listener: len(listener.sessions))
BACKENDS.gauge("pilotfish_database_pool", "Idle and busy server connections, and clients waiting for one", _pools, by=("shard", "state"))
BACKENDS.gauge("pilotfish_database_map_version", "Version of the router's shard map", lambda backends: backends.table.map.version)
SUPERVISOR.gauge(
    "pilotfish_database_shard_up",
    "1 if the shard's primary is reachable",
    lambda status: {shard.name: shard.up for shard in status.shards},
    by="shard",
)
SUPERVISOR.gauge(
    "pilotfish_database_shard_size_bytes",
    "Size of the shard's database",
    lambda status: {shard.name: shard.size_bytes for shard in status.shards if shard.up},
    by="shard",
)
SUPERVISOR.gauge(
    "pilotfish_database_shard_buckets",
    "Buckets that the shard owns",
    lambda status: {shard.name: shard.buckets for shard in status.shards},
    by="shard",
)
SUPERVISOR.gauge(
    "pilotfish_database_shard_load",
    "Statements with a shard key per second, over all routers",
    lambda status: {shard.name: shard.statements_per_s for shard in status.shards},
    by="shard",
)
SUPERVISOR.gauge("pilotfish_database_hot_buckets", "Buckets with at least four times the mean load", lambda status: len(status.hot_buckets))
SUPERVISOR.gauge(
    "pilotfish_database_buckets_pending",
    "Buckets that are moving or waiting to move",
    lambda status: sum(len(move.buckets) for move in status.moves),
)
SUPERVISOR.counter(
    "pilotfish_database_buckets_moved", "Buckets moved since the database was initialized", lambda status: status.buckets_moved
)
SUPERVISOR.gauge("pilotfish_database_move_pause_seconds", "Longest pause of the latest move", lambda status: status.last_pause_s)
SUPERVISOR.gauge(
    "pilotfish_database_partial_transactions",
    "Transactions that a failover or restore has left on only some of their shards",
    lambda status: status.partial_transactions,
)
