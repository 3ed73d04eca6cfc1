"""Combines the configuration and the shard map into server addresses."""

import os
from pathlib import Path

from agent.database.config import DatabaseConfig
from agent.database.postgres.url import ServerUrl, parse_url
from agent.database.sql.errors import NOT_READY, SqlError
from agent.database.sql.shard_map import ShardMap


def configured_url(config: DatabaseConfig, shard: str = "") -> ServerUrl:
    """A configured shard's URL as it is written; by default the first shard's."""
    return parse_url(config.shards[shard or next(iter(config.shards))])


def configured_password(config: DatabaseConfig, shard: str = "") -> str:
    """The current password of the user in a shard's URL. Raises SqlError if its file cannot be read."""
    url = configured_url(config, shard if shard in config.shards else "")
    if url.password:
        return url.password
    if not config.password_file:
        return config.password or os.environ.get("PGPASSWORD", "")
    try:
        return Path(config.password_file).read_text(encoding="utf-8").rstrip("\r\n")
    except (OSError, UnicodeDecodeError) as error:
        raise SqlError(NOT_READY, f"cannot read database.password_file: {error}") from None


def shard_address(config: DatabaseConfig, shard_map: ShardMap, shard: str) -> ServerUrl:
    """Every host that may be the shard's primary. A shard that only the map knows uses the first shard's login."""
    if shard in config.shards:
        url = configured_url(config, shard)
    else:
        url = parse_url(shard_map.shards[shard].url).with_login_of(configured_url(config))
    replicas = [host for replica in config.replicas.get(shard, ()) for host in parse_url(replica.url).hosts]
    return url._replace(hosts=tuple(dict.fromkeys([*url.hosts, *replicas])))


def shard_url(config: DatabaseConfig, shard_map: ShardMap, shard: str) -> ServerUrl:
    """The shard's address, with the configured user's current password."""
    return shard_address(config, shard_map, shard)._replace(password=configured_password(config, shard))
