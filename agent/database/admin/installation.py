"""Installs Pilotfish's own tables and functions on a shard."""

import secrets
from functools import partial
from importlib.resources import files
from typing import Final

from agent.database.admin.cluster import Cluster, Server, with_short_locks
from agent.database.sql.shard_map import REVISION, ShardMap

_REPEATABLE: Final = (
    "schema",
    "tables",
    "sequences",
    "references",
    "transactions",
    "receipts",
    "guards",
    "introspection",
    "foreign_tables",
    "schema_copy",
    "catalog_facts",
    "key_checks",
    "moves",
)
ENABLE_GUARDS: Final = "INSERT INTO pilotfish.guards_enabled DEFAULT VALUES ON CONFLICT DO NOTHING"


def read_sql(name: str) -> str:
    return files(__package__).joinpath("sql", f"{name}.sql").read_text()


def _install_functions(server: Server) -> None:
    server.run("SET LOCAL check_function_bodies = off")
    for name in _REPEATABLE:
        server.run(read_sql(name))
    server.run("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA pilotfish TO PUBLIC")


def install(server: Server, shard_map: ShardMap) -> None:
    """On an empty database, in the caller's transaction."""
    server.run(read_sql("catalog"))
    _install_functions(server)
    server.store_map(shard_map)
    if shard_map.schema.guarded:
        server.run(ENABLE_GUARDS)


def update_functions(cluster: Cluster) -> None:
    """Install this release's functions. That removes nothing, so agents of earlier releases keep working."""
    if cluster.map.schema.revision >= REVISION:
        return
    for server in reversed(cluster.servers()):  # routers take the revision from the home shard, so it comes last
        if server.name in cluster.stored:
            with_short_locks([server], partial(_install_functions, server))


def share_secret(home: Server, servers: list[Server]) -> None:
    """Give these shards the secret with which the home shard signs its changes to reference tables."""
    home.run("INSERT INTO pilotfish.secret SELECT %s WHERE NOT EXISTS (TABLE pilotfish.secret)", secrets.token_hex(32))
    secret = home.value("TABLE pilotfish.secret")
    for server in servers:
        server.run("INSERT INTO pilotfish.secret SELECT %s WHERE NOT EXISTS (TABLE pilotfish.secret)", secret)
