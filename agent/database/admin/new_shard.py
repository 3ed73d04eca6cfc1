"""Gives a new shard the home shard's current schema and reference rows."""

from contextlib import suppress
from typing import Final, NamedTuple

import psycopg

from agent.database.admin import installation, layout, migrations, reference_copies, replay
from agent.database.admin.cluster import AdminError, Cluster, Server
from agent.database.sql.ddl import adapt, register_sql
from agent.database.sql.quoting import verbatim
from agent.database.sql.schema_change import SETTLE, keyed_routines_sql
from agent.database.sql.schema_rules import check_identical
from agent.database.sql.shard_map import Schema, ShardMap

_FACTS: Final = t"SELECT * FROM pilotfish.object_facts() UNION SELECT * FROM pilotfish.role_facts()"


class _Fact(NamedTuple):
    subject: str
    text: str
    establish: str | None
    undo: str | None


def align_catalog(home: Server, server: Server) -> None:
    """Give a new shard the home shard's privileges, comments and settings, and name any difference that remains.

    Runs in the caller's transaction, which must roll back on an error.
    """
    missing, extra = _differences(home, server)
    conflicts = {fact for fact in extra if fact.undo is None}  # such as another value of a setting, which is not ours to overwrite
    statements = [fact.undo for fact in extra] + [fact.establish for fact in missing]
    for statement in filter(None, statements):
        with suppress(psycopg.errors.InsufficientPrivilege), server.connection.transaction():
            server.run(verbatim(statement))
    missing, extra = _differences(home, server)
    lines = [f"only on shard {home.name}: {fact.subject} {fact.text}" for fact in missing]
    lines += [f"only on shard {server.name}: {fact.subject} {fact.text}" for fact in extra | conflicts]
    if lines:
        raise AdminError("\n  ".join([f"shard {server.name} would have other rules; make these equal, then add it again:", *sorted(lines)]))


def _differences(home: Server, server: Server) -> tuple[set[_Fact], set[_Fact]]:
    """The facts that the new shard lacks, and those that only it has. Either server may have roles and extensions for other purposes."""
    wanted = {_Fact(*row) for row in home.run(_FACTS)}
    found = {_Fact(*row) for row in server.run(_FACTS)}
    shared_subjects = {fact.subject for fact in wanted & found}
    different = {fact for fact in wanted ^ found if fact.subject in shared_subjects}
    return different & wanted, different & found


def provision(cluster: Cluster, server: Server, shard_map: ShardMap, has_schema: bool) -> None:
    """Prepare the shard in the caller's transaction. With `has_schema`, an interrupted `add` has done all but the rows."""
    home = cluster[shard_map.home]
    if not has_schema:
        installation.install(server, shard_map)
        installation.share_secret(home, [server])
        _create_schema(cluster, server, shard_map.schema)
    cluster.run(check_identical([home.name, server.name]))
    references = [name for name, table in shard_map.schema.tables.items() if table.reference]
    reference_copies.copy_tables(cluster, server, references)
    layout.interleave(server, layout.floors(home))  # above any imported id
    align_catalog(home, server)


def _create_schema(cluster: Cluster, server: Server, schema: Schema) -> None:
    """Copy the schema from the catalogs. Only if it has objects that this cannot describe, repeat every change that led to it."""
    home = cluster[cluster.map.home]
    log, steps = replay.log_after(cluster, 0)
    uncopyable = home.value(t"SELECT pilotfish.uncopyable_object()")
    if uncopyable is None:
        _copy_schema(home, server, schema)
    else:
        try:
            replay.run_steps(cluster, server, steps, with_rows=False)
        except (psycopg.ProgrammingError, psycopg.errors.UnsafeNewEnumValueUsage) as error:
            raise AdminError(
                f"{uncopyable} cannot be copied, and repeating the logged schema changes failed: {error.diag.message_primary}; "
                "drop that object, add the shard, and create it again"
            ) from None
    for entry in log:
        migrations.log_entry(server, *entry)


def _copy_schema(home: Server, server: Server, schema: Schema) -> None:
    statements = []
    for statement, rest in home.run(t"SELECT statement, rest FROM pilotfish.schema_statements() ORDER BY phase, object"):
        may_notify = statement.startswith("CREATE OR REPLACE") and "notify" in statement.lower()
        definition = adapt(statement.encode(), schema).other_sql if may_notify else statement
        statements.append(definition + (rest or ""))
    server.run(t"SELECT pilotfish.run_in_any_order({statements}::text[])")
    for statement in home.column(t"SELECT pilotfish.default_privilege_statements()"):
        server.run(verbatim(statement))
    for name in schema.distributed:
        server.run(register_sql(name, schema.tables[name].key))
    server.run(keyed_routines_sql(schema.keyed_routines))
    layout.interleave(server, layout.floors(home))
    server.run(SETTLE)
