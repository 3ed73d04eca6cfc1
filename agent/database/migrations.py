"""Brings shards that an earlier release installed to the current layout. Routers serve no other.

The shard map's `revision` is that of Pilotfish's SQL functions: releases 0.2, 0.3, 0.4 and 0.8 left 0, 1, 2 and 3. Shards that 0.2 or 0.3
created may also lack the guards, and those of 0.2 have postgres_fdw tables. Each step can be repeated, and the map records a step in its
commit.
"""

from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
import psycopg

from agent.database.admin.cluster import Cluster, with_short_locks
from agent.database.admin.installation import ENABLE_GUARDS, install_functions
from agent.database.admin.migrations import record
from agent.database.sql.ddl import adapt, register_sql
from agent.database.sql.quoting import verbatim
from agent.database.sql.schema_change import SETTLE, SchemaChange, read_schema
from agent.database.sql.shard_map import REVISION, Schema, ShardMap

_FOREIGN_SCHEMA: Final = "pilotfish_query"
_FOREIGN_SERVERS: Final = rt"SELECT srvname FROM pg_foreign_server WHERE srvname LIKE 'pilotfish\_%'"
_NOTIFYING_FUNCTIONS: Final = t"""SELECT pg_get_functiondef(oid) FROM pg_proc p WHERE prosrc ~* 'notify' AND prokind = 'f'
    AND pilotfish.is_user_schema(pronamespace) AND NOT EXISTS (SELECT FROM pg_depend WHERE (objid, deptype) = (p.oid, 'e'))"""


def has_receipts(schema: Schema) -> bool:
    """Whether the shards record their parts of two-phase commits. Interrupted commits are finished before a migration."""
    return schema.revision >= 2


def migrate_functions(cluster: Cluster) -> None:
    """The first step, which a shard needs before it can replay the schema changes that it has missed."""
    if cluster.map.schema.is_current:
        return
    _drop_foreign_tables(cluster)
    if cluster.map.schema.revision >= REVISION:
        return
    for server in reversed(cluster.servers()):  # routers take the revision from the home shard, so it comes last
        if server.name in cluster.stored:
            with_short_locks([server], partial(install_functions, server))


def migrate_schema(cluster: Cluster) -> None:
    """The second step, once every shard has the same schema."""
    if cluster.map.schema.revision < REVISION:
        _describe_schema(cluster)
    if not cluster.map.schema.guarded:
        _enable_guards(cluster)


def _drop_foreign_tables(cluster: Cluster) -> None:
    """Routers of 0.2 read across shards through them. The user mappings go too, and with them the superuser's password."""
    for server in cluster.servers():
        if not server.value(t"SELECT to_regnamespace({_FOREIGN_SCHEMA})"):
            continue
        # One transaction for all could run out of lock slots.
        for name in server.column(t"SELECT tablename FROM pg_tables WHERE schemaname = {_FOREIGN_SCHEMA}"):
            with_short_locks([server], partial(server.run, t"DROP TABLE {_FOREIGN_SCHEMA:i}.{name:i}"))
        for name in server.column(_FOREIGN_SERVERS):
            with_short_locks([server], partial(server.run, t"DROP SERVER {name:i} CASCADE"))
        if server.run(t"SELECT 1 FROM pg_extension WHERE extname = 'postgres_fdw' AND extnamespace = 'pilotfish'::regnamespace"):
            with suppress(psycopg.errors.DependentObjectsStillExist):
                server.run(t"DROP EXTENSION postgres_fdw")
        server.run(t"DROP SCHEMA {_FOREIGN_SCHEMA:i} CASCADE")


def _describe_schema(cluster: Cluster) -> None:
    change = SchemaChange(cluster.map, {})
    if not cluster.map.schema.revision:
        _register_tables(cluster, change)
        _queue_notifications(cluster, change)
    change.log(SETTLE)

    def finish() -> ShardMap:
        for server in cluster.servers():
            server.run(SETTLE)
        change.map = msgspec.structs.replace(cluster.map, schema=cluster.run(read_schema(cluster.map.home, 0)))
        return record(cluster, change)

    cluster.map = with_short_locks(cluster.servers(), finish)


def _enable_guards(cluster: Cluster) -> None:
    def apply() -> ShardMap:
        change = SchemaChange(cluster.map, {})
        for statement in (ENABLE_GUARDS, SETTLE):
            for server in cluster.servers():
                server.run(statement)
            change.log(statement)
        cluster.run(change.inspect())
        return record(cluster, change)

    cluster.map = with_short_locks(cluster.servers(), apply)


def _register_tables(cluster: Cluster, change: SchemaChange) -> None:
    """Release 0.2 listed the distributed tables only in the map."""
    for name in cluster.map.schema.distributed:
        register = register_sql(name, cluster.map.schema.tables[name].key)
        change.log(register)
        for server in cluster.servers():  # one transaction for all tables could run out of lock slots
            with_short_locks([server], partial(server.text, t"{register:q}; SELECT pilotfish.settle({name})"))


def _queue_notifications(cluster: Cluster, change: SchemaChange) -> None:
    """Release 0.2 let functions notify directly on every shard, after which a transaction cannot prepare."""
    home, *others = cluster.servers()
    for definition in home.column(_NOTIFYING_FUNCTIONS):
        function = adapt(definition.encode(), cluster.map.schema)
        if function.other_sql != function.home_sql:
            change.log(verbatim(function.other_sql))
            for server in others:
                server.run(verbatim(function.other_sql))
