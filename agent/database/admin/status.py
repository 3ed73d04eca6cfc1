"""Collects shard sizes and the routers' load reports, and proposes moves."""

from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import msgspec
import psycopg

from agent.database.admin import receipts
from agent.database.admin.cluster import Cluster
from agent.database.messages import DatabaseStatus, LoadReport, ShardStatus
from agent.database.sql.placement import balance, hot_buckets, moves_to
from agent.database.sql.shard_map import Move

_RATE_MAX: Final = 1e9
_HOT_KEY_SHARE: Final = 0.05
_HOT_KEY_RATE: Final = 5.0
"""Lower rates are within the noise of the routers' sampling."""
LOAD_TOLERANCE: Final = 0.25
"""How far a shard's load may exceed the mean before buckets move."""


def read_status(cluster: Cluster) -> DatabaseStatus:
    cluster.require_initialized()
    shard_map = cluster.map
    sizes: dict[str, int] = {}
    reports: dict[str, str] = {}
    for name in cluster.stored.keys() & shard_map.shards.keys():
        with suppress(psycopg.OperationalError):
            cluster[name].run(t"DELETE FROM pilotfish.load WHERE reported_at < now() - interval '30 seconds'")
            reports.update(cluster[name].run(t"SELECT router, document FROM pilotfish.load"))
            sizes[name] = cluster[name].value(t"SELECT pg_database_size(current_database())")
    all_up = len(sizes) == len(shard_map.shards)
    if all_up:
        receipts.check(cluster)
    partial_count, earliest_partial = receipts.findings(cluster) if shard_map.home in sizes else (0, [])

    loads, key_rates = _total_load(reports.values(), len(shard_map.owners))
    unfinished = _is_unfinished(cluster)
    shards = [
        ShardStatus(
            name=name,
            up=name in sizes,
            home=name == shard_map.home,
            draining=shard.draining,
            buckets=shard_map.owners.count(name),
            size_bytes=sizes.get(name, 0),
            statements_per_s=round(sum(loads[bucket] for bucket in shard_map.buckets_of(name)), 1),
        )
        for name, shard in shard_map.shards.items()
    ]
    return DatabaseStatus(
        version=shard_map.version,
        shards=shards,
        hot_buckets={str(bucket): round(loads[bucket], 1) for bucket in hot_buckets(loads)},
        hot_keys=_hot_keys(key_rates, sum(loads)),
        moves=shard_map.moves,
        step=shard_map.step,
        proposed=_propose_moves(cluster, loads) if all_up and not unfinished else (),
        unfinished=unfinished,
        buckets_moved=shard_map.buckets_moved,
        last_pause_s=shard_map.last_pause_s,
        partial_transactions=partial_count,
        earliest_partial_transactions=earliest_partial,
    )


def _total_load(reports: Iterable[str], buckets: int) -> tuple[list[float], dict[str, float]]:
    """Statements per second over all routers, by bucket and by key."""
    loads = [0.0] * buckets
    key_rates: dict[str, float] = defaultdict(float)
    for document in reports:
        with suppress(ValueError, msgspec.DecodeError):  # any database user can store a report
            report = msgspec.json.decode(document, type=LoadReport)
            loads = [total + min(max(rate, 0), _RATE_MAX) for total, rate in zip(loads, report.buckets, strict=True)]
            for key, rate in report.keys.items():
                key_rates[key] += min(rate, _RATE_MAX)
    return loads, key_rates


def _hot_keys(key_rates: dict[str, float], total_rate: float) -> dict[str, float]:
    threshold = max(_HOT_KEY_RATE, _HOT_KEY_SHARE * total_rate)
    hottest = sorted(key_rates, key=key_rates.__getitem__, reverse=True)[:10]
    return {key: round(key_rates[key], 1) for key in hottest if key_rates[key] >= threshold}


def _is_unfinished(cluster: Cluster) -> bool:
    """Whether an operation is running or was interrupted."""
    shard_map = cluster.map
    if shard_map.moves or shard_map.step or shard_map.fencing or shard_map.distributing or shard_map.adding:
        return True
    for name, shard in shard_map.shards.items():
        is_behind = name in cluster.stored and cluster.stored[name].version < shard_map.version
        if is_behind or (shard.draining and name != shard_map.home):
            return True
    return False


def _propose_moves(cluster: Cluster, loads: list[float]) -> tuple[Move, ...]:
    policy = cluster.config.rebalance
    if sum(loads) < policy.rate_min:
        return ()
    active = [name for name, shard in cluster.map.shards.items() if not shard.draining]
    owners = balance(cluster.map.owners, active, loads, LOAD_TOLERANCE, policy.buckets_max)
    return moves_to(cluster.map, owners)
