"""Maintains the postgres_fdw objects through which routers of release 0.2 read across shards, until the operator drops them.

They are in the schema `pilotfish_query`. Schema changes and moves update them in their own transactions.
"""

from contextlib import suppress
from functools import partial
from typing import Final

import psycopg

from agent.database.admin.cluster import Cluster, Server, with_short_locks
from agent.database.sql.quoting import identifier, literal
from agent.database.sql.schema_change import UPDATE_FOREIGN_TABLES
from agent.database.sql.shard_map import ShardMap

_SERVER_OPTIONS: Final = {"async_capable": "true", "fetch_size": "1000", "updatable": "false", "truncatable": "false"}
_SERVERS: Final = r"SELECT substr(srvname, 11), srvoptions FROM pg_foreign_server WHERE srvname LIKE 'pilotfish\_%'"
_INSTALL: Final = """CREATE EXTENSION IF NOT EXISTS postgres_fdw SCHEMA pilotfish;
    CREATE SCHEMA IF NOT EXISTS pilotfish_query; GRANT USAGE ON SCHEMA pilotfish_query TO PUBLIC;
    CREATE OR REPLACE AGGREGATE pilotfish.count(bigint) (SFUNC = int8pl, STYPE = bigint, INITCOND = '0');
    CREATE OR REPLACE AGGREGATE pilotfish.sum(bigint) (SFUNC = int8pl, STYPE = bigint);
    CREATE OR REPLACE FUNCTION pilotfish.avg(numeric, numeric) RETURNS numeric IMMUTABLE RETURN $1 / $2"""


def _options(options: dict[str, str]) -> str:
    return f"OPTIONS ({', '.join(f'{identifier(name)} {literal(value)}' for name, value in options.items())})"


def _server_name(shard: str) -> str:
    return identifier(f"pilotfish_{shard}")


def _is_installed(server: Server) -> bool:
    return bool(server.value("SELECT to_regnamespace('pilotfish_query')"))


def follow_map(cluster: Cluster, server: Server, shard_map: ShardMap) -> None:
    """Match the shards, addresses and owners of a map that the caller's transaction has stored on `server`."""
    if not shard_map.schema.foreign_tables or not _is_installed(cluster[shard_map.home]):
        return
    if not _is_installed(server):
        server.run(_INSTALL)
    existing = dict(server.run(_SERVERS))
    for shard in existing.keys() - shard_map.shards.keys():
        server.run(f"DROP SERVER {_server_name(shard)} CASCADE")
    for shard in shard_map.shards:
        url, name = cluster[shard].url, _server_name(shard)
        login = {"user": url.user} | ({"password": url.password} if url.password else {"password_required": "false"})
        server.run(f"CREATE SERVER IF NOT EXISTS {name} FOREIGN DATA WRAPPER postgres_fdw")
        for option in existing.get(shard, ()):
            server.run(f"ALTER SERVER {name} OPTIONS (DROP {identifier(option.partition('=')[0])})")
        server.run(
            f"ALTER SERVER {name} {_options(url.libpq_options() | _SERVER_OPTIONS)}; DROP USER MAPPING IF EXISTS FOR PUBLIC SERVER {name};"
            f"CREATE USER MAPPING FOR PUBLIC SERVER {name} {_options(login)}"
        )
    server.run(UPDATE_FOREIGN_TABLES)


def drop_all(cluster: Cluster) -> None:
    """The user mappings go too, and with them the superuser's password."""
    for server in filter(_is_installed, cluster.servers()):
        # One transaction for all could run out of lock slots.
        for name in server.column("SELECT tablename FROM pg_tables WHERE schemaname = 'pilotfish_query'"):
            with_short_locks([server], partial(server.run, f"DROP TABLE {identifier('pilotfish_query', name)}"))
        for shard, _ in server.run(_SERVERS):
            with_short_locks([server], partial(server.run, f"DROP SERVER {_server_name(shard)} CASCADE"))
        if server.run("SELECT 1 FROM pg_extension WHERE extname = 'postgres_fdw' AND extnamespace = 'pilotfish'::regnamespace"):
            with suppress(psycopg.errors.DependentObjectsStillExist):
                server.run("DROP EXTENSION postgres_fdw")
        server.run("DROP SCHEMA pilotfish_query CASCADE")
