"""Brings a shard up to date from the log of schema changes: after a missed commit, and when it is added."""

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from agent.database.admin import layout, migrations
from agent.database.admin.cluster import AdminError, Cluster, Server, with_short_locks
from agent.database.admin.installation import install
from agent.database.sql.quoting import render, verbatim
from agent.database.sql.reference_tables import synchronize
from agent.database.sql.schema_change import UPDATE_GUARDS, Step

# Inside a SECURITY DEFINER function, a statement cannot return to the administrator's role.
_AS_ROLE: Final = t"CREATE FUNCTION pg_temp.replay(text) RETURNS void SECURITY DEFINER LANGUAGE plpgsql AS 'BEGIN EXECUTE $1; END'"


def log_after(cluster: Cluster, version: int) -> tuple[list[tuple[Any, ...]], list[Step]]:
    """The log's rows after a version of the schema, and their steps."""
    latest = max(cluster.stored, key=lambda name: cluster.stored[name].schema.version)
    log = cluster[latest].run(t"SELECT number, digest, document FROM pilotfish.migrations WHERE number > {version} ORDER BY number")
    steps: list[Step] = []
    for _, _, document in log:
        steps += msgspec.json.decode(document, type=list[Step])
    return log, steps


def run_steps(cluster: Cluster, server: Server, steps: Sequence[Step], with_rows: bool) -> None:
    """Run logged steps, each with its own role and search path."""
    server.run(t"SET LOCAL check_function_bodies = off; SET LOCAL pilotfish.unguarded = 'all'; {_AS_ROLE:q}")
    for step in steps:
        if step.synchronizes and with_rows:
            cluster.run(synchronize(step.synchronizes, cluster.map.home, [server.name]))
        if not step.sql or step.kind == "home data" or (step.kind == "data" and not with_rows):
            continue
        sql = t"SELECT pilotfish.attempt({step.sql})" if step.optional else verbatim(step.sql)
        if step.role:
            server.run(t"ALTER FUNCTION pg_temp.replay OWNER TO {step.role:i}")
            server.run(t"SELECT set_config('search_path', {step.search_path}, true)")
            sql = t"SELECT pg_temp.replay({render(sql)})"
        server.run(sql)
        server.run(t"SET LOCAL search_path = public")
    server.run(t"DROP FUNCTION pg_temp.replay; SET CONSTRAINTS ALL IMMEDIATE")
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
            layout.create_partitions(server, current, current.buckets_of(server.name))  # not every log entry includes them
        server.store_map(current)

    if stored is None or stored.version < current.version:
        with_short_locks([server, *({cluster[current.home]} - {server})], apply)
