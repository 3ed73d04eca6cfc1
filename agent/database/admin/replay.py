"""Brings a shard up to date from the log of schema changes: after a missed commit, when it is added, and after an upgrade."""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

import msgspec

from agent.database.admin import foreign_tables, layout, migrations
from agent.database.admin.cluster import AdminError, Cluster, Server, with_short_locks
from agent.database.admin.installation import install
from agent.database.sql.ddl import adapt, register_sql
from agent.database.sql.quoting import identifier, literal
from agent.database.sql.reference_tables import synchronize
from agent.database.sql.schema_change import SETTLE, UPDATE_GUARDS, SchemaChange, Step, read_schema
from agent.database.sql.shard_map import REVISION, ShardMap

# Inside a SECURITY DEFINER function, a statement cannot return to the administrator's role.
_AS_ROLE: Final = "CREATE FUNCTION pg_temp.replay(text) RETURNS void SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END'"
_NOTIFYING_FUNCTIONS: Final = """SELECT pg_get_functiondef(oid) FROM pg_proc p WHERE prosrc ~* 'notify' AND prokind = 'f'
    AND pilotfish.is_user_schema(pronamespace) AND NOT EXISTS (SELECT FROM pg_depend WHERE (objid, deptype) = (p.oid, 'e'))"""


def log_after(cluster: Cluster, version: int) -> tuple[list[tuple[Any, ...]], list[Step]]:
    """The log's rows after a version of the schema, and their steps."""
    latest = max(cluster.stored, key=lambda name: cluster.stored[name].schema.version)
    log = cluster[latest].run("SELECT number, digest, document FROM pilotfish.migrations WHERE number > %s ORDER BY number", version)
    steps: list[Step] = []
    for _, _, document in log:
        steps += msgspec.json.decode(document, type=list[Step])
    return log, steps


def run_steps(cluster: Cluster, server: Server, steps: Sequence[Step], with_rows: bool) -> None:
    """Run logged steps, each with its own role and search path."""
    server.run(f"SET LOCAL check_function_bodies = off; SET LOCAL pilotfish.unguarded = 'all'; {_AS_ROLE}")
    for step in steps:
        if step.synchronizes and with_rows:
            cluster.run(synchronize(step.synchronizes, cluster.map.home, [server.name]))
        if not step.sql or step.kind == "home data" or (step.kind == "data" and not with_rows):
            continue
        sql = f"SELECT pilotfish.attempt({literal(step.sql)})" if step.optional else step.sql
        if step.role:
            server.run(f"ALTER FUNCTION pg_temp.replay OWNER TO {identifier(step.role)}")
            server.run("SELECT set_config('search_path', %s, true)", step.search_path)
            sql = f"SELECT pg_temp.replay({literal(sql)})"
        server.run(sql)
        server.run("SET LOCAL search_path = public")
    server.run("DROP FUNCTION pg_temp.replay; SET CONSTRAINTS ALL IMMEDIATE")
    server.run(UPDATE_GUARDS)


def catch_up(cluster: Cluster, server: Server) -> None:
    """Bring a shard that missed a commit up to the current map."""
    stored, current = cluster.stored.get(server.name), cluster.map
    if stored is None:
        # Only an interrupted `init` leaves a listed shard empty. Later, recreating it would hide the loss of its rows.
        has_lost_data = current.version > 1
    else:
        has_lost_data = stored.version < current.shards[server.name].min_version
    if has_lost_data:
        raise AdminError(f"shard {server.name} has lost data; restore it from a backup or a current replica")

    def apply() -> None:
        if stored is None:
            install(server, current)
        if stored is None or stored.schema.version < current.schema.version:
            log, steps = log_after(cluster, stored.schema.version if stored else 0)
            for entry in log:  # first, so that this fails if the missed commit arrives after all
                migrations.log_entry(server, *entry)
            run_steps(cluster, server, steps, with_rows=True)
            layout.create_partitions(server, current, current.buckets_of(server.name))  # release 0.2 did not log them
        server.store_map(current)
        foreign_tables.follow_map(cluster, server, current)

    if stored is None or stored.version < current.version:
        with_short_locks([server, *({cluster[current.home]} - {server})], apply)


def upgrade(cluster: Cluster) -> None:
    """Describe the schema of an earlier release in the current form. Its agents ignore the additions."""
    if cluster.map.schema.revision >= REVISION:
        return
    change = SchemaChange(cluster.map, {})
    if not cluster.map.schema.revision:
        _register_tables(cluster, change)
        _queue_notifications(cluster, change)
    change.log(SETTLE)

    def finish() -> ShardMap:
        for server in cluster.servers():
            server.run(SETTLE)
        change.map = msgspec.structs.replace(cluster.map, schema=cluster.run(read_schema(cluster.map.home, 0)))
        return migrations.record(cluster, change)

    cluster.map = with_short_locks(cluster.servers(), finish)


def _register_tables(cluster: Cluster, change: SchemaChange) -> None:
    """Release 0.2 listed the distributed tables only in the map."""
    for name in cluster.map.schema.distributed:
        register = register_sql(name, cluster.map.schema.tables[name].key)
        change.log(register)
        for server in cluster.servers():  # one transaction for all tables could run out of lock slots
            with_short_locks([server], partial(server.run, f"{register}; SELECT pilotfish.settle({literal(name)})"))


def _queue_notifications(cluster: Cluster, change: SchemaChange) -> None:
    """Release 0.2 let functions notify directly on every shard, after which a transaction cannot prepare."""
    home, *others = cluster.servers()
    for definition in home.column(_NOTIFYING_FUNCTIONS):
        function = adapt(definition.encode(), cluster.map.schema)
        if function.other_sql != function.home_sql:
            change.log(function.other_sql)
            for server in others:
                server.run(function.other_sql)
