"""Collects shard sizes and the routers' load reports, and proposes moves."""

from collections import defaultdict
from contextlib import suppress
from typing import Final

import msgspec
import psycopg

from agent.core.sql.placement import balance, hot_buckets, moves_to
from agent.database.admin.cluster import Cluster
from agent.database.messages import DatabaseStatus, LoadReport, ShardStatus

_HOT_KEY_SHARE: Final = 0.05
_HOT_KEY_RATE: Final = 5.0
"""Lower rates are within the noise of the routers' sampling."""


def read_status(cluster: Cluster) -> DatabaseStatus:
    cluster.require_initialized()
    shard_map, policy = cluster.map, cluster.config.rebalance
    sizes: dict[str, int] = {}
    documents: dict[str, str] = {}
    for name in cluster.stored.keys() & shard_map.shards.keys():
        with suppress(psycopg.OperationalError):
            cluster[name].run("DELETE FROM pilotfish.load WHERE reported_at < now() - interval '30 seconds'")
            documents.update(cluster[name].run("SELECT router, document FROM pilotfish.load"))
            sizes[name] = cluster[name].value("SELECT pg_database_size(current_database())")

    loads = [0.0] * len(shard_map.owners)
    keys: dict[str, float] = defaultdict(float)
    for document in documents.values():
        with suppress(ValueError, msgspec.DecodeError):  # any database user can store a report
            report = msgspec.json.decode(document, type=LoadReport)
            loads = [total + min(max(rate, 0), 1e9) for total, rate in zip(loads, report.buckets, strict=True)]
            for key, rate in report.keys.items():
                keys[key] += min(rate, 1e9)

    unfinished = bool(shard_map.moves or shard_map.step or shard_map.fencing or shard_map.distributing or shard_map.adding) or any(
        (name in cluster.stored and cluster.stored[name].version < shard_map.version) or (shard.draining and name != shard_map.home)
        for name, shard in shard_map.shards.items()
    )
    owners = shard_map.owners
    if not unfinished and sum(loads) >= policy.rate_min and len(sizes) == len(shard_map.shards):
        active = [name for name, shard in shard_map.shards.items() if not shard.draining]
        owners = balance(owners, active, loads, policy.tolerance, policy.buckets_max)
    hottest = sorted(keys, key=keys.__getitem__, reverse=True)[:10]
    return DatabaseStatus(
        version=shard_map.version,
        shards=[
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
        ],
        hot_buckets={str(bucket): round(loads[bucket], 1) for bucket in hot_buckets(loads)},
        hot_keys={key: round(keys[key], 1) for key in hottest if keys[key] >= max(_HOT_KEY_RATE, _HOT_KEY_SHARE * sum(loads))},
        moves=shard_map.moves,
        step=shard_map.step,
        proposed=moves_to(shard_map, owners),
        unfinished=unfinished,
        buckets_moved=shard_map.buckets_moved,
        last_pause_s=shard_map.last_pause_s,
    )
