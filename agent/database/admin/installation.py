"""Installs Pilotfish's own tables and functions on a shard, and removes those of release 0.2."""

from contextlib import suppress
from functools import partial
from importlib.resources import files
from typing import Final

import psycopg

from agent.core.sql.quoting import identifier
from agent.core.sql.shard_map import REVISION, ShardMap
from agent.database.admin.cluster import Cluster, Server, with_short_locks

_REPEATABLE: Final = ("schema", "tables", "sequences", "references", "transactions", "introspection")


def _run_file(server: Server, name: str) -> None:
    server.run(files(__package__).joinpath("sql", f"{name}.sql").read_text())


def _install_functions(server: Server) -> None:
    server.run("SET LOCAL check_function_bodies = off")
    for name in _REPEATABLE:
        _run_file(server, name)
    server.run("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA pilotfish TO PUBLIC")


def install(server: Server, shard_map: ShardMap) -> None:
    """On an empty database, in the caller's transaction."""
    _run_file(server, "catalog")
    _install_functions(server)
    server.store_map(shard_map)


def update_functions(cluster: Cluster) -> None:
    """Only adds objects, so agents of release 0.2 keep working."""
    for server in cluster.servers() if cluster.map.schema.revision < REVISION else ():
        if server.name in cluster.stored:
            with_short_locks([server], partial(_install_functions, server))


def drop_foreign_tables(cluster: Cluster) -> None:
    """Release 0.2 read across shards through postgres_fdw, for which every shard stored the superuser's password."""
    for server in cluster.servers():
        if not server.value("SELECT to_regnamespace('pilotfish_query')"):
            continue
        # One transaction for all could run out of lock slots.
        for name in server.column("SELECT tablename FROM pg_tables WHERE schemaname = 'pilotfish_query'"):
            with_short_locks([server], partial(server.run, f"DROP TABLE {identifier('pilotfish_query', name)}"))
        for name in server.column(r"SELECT srvname FROM pg_foreign_server WHERE srvname LIKE 'pilotfish\_%'"):
            with_short_locks([server], partial(server.run, f"DROP SERVER {identifier(name)} CASCADE"))
        if server.run("SELECT 1 FROM pg_extension WHERE extname = 'postgres_fdw' AND extnamespace = 'pilotfish'::regnamespace"):
            with suppress(psycopg.errors.DependentObjectsStillExist):
                server.run("DROP EXTENSION postgres_fdw")
        server.run("DROP SCHEMA pilotfish_query CASCADE")
