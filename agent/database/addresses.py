"""Combines the configuration and the shard map into server addresses."""

import os

from agent.core.sql.shard_map import ShardMap
from agent.database.config import DatabaseConfig
from agent.runtime.postgres.url import ServerUrl, parse_url


def configured_url(config: DatabaseConfig, shard: str = "") -> ServerUrl:
    """A configured shard's URL with its password; by default the first shard's."""
    url = parse_url(config.shards[shard or next(iter(config.shards))])
    return url._replace(password=url.password or config.password or os.environ.get("PGPASSWORD", ""))


def shard_url(config: DatabaseConfig, shard_map: ShardMap, shard: str) -> ServerUrl:
    """Every host that may be the shard's primary. A shard that only the map knows uses the first shard's credentials."""
    if shard in config.shards:
        url = configured_url(config, shard)
    else:
        first = configured_url(config)
        url = parse_url(shard_map.shards[shard].url)._replace(user=first.user, password=first.password)
    replicas = [host for replica in config.replicas.get(shard, ()) for host in parse_url(replica.url).hosts]
    return url._replace(hosts=tuple(dict.fromkeys([*url.hosts, *replicas])))
