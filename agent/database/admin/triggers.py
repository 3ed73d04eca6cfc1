"""Copies rows without firing triggers, and in any order of tables."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from string.templatelib import Template

from agent.database.admin.cluster import Relation, Server
from agent.database.sql.quoting import verbatim


def _switches_query(relations: list[str]) -> Template:
    """For each trigger and foreign key, the statements that remove and restore it."""
    return t"""WITH listed AS (SELECT unnest({relations}::regclass[]) AS relation)
        SELECT format('ALTER TABLE %s DISABLE TRIGGER %I', tgrelid::regclass, tgname),
            format('ALTER TABLE %s ENABLE TRIGGER %I', tgrelid::regclass, tgname)
        FROM pg_trigger WHERE tgrelid IN (TABLE listed) AND NOT tgisinternal AND tgenabled = 'O'
        UNION ALL SELECT format('ALTER TABLE %s DROP CONSTRAINT %I', conrelid::regclass, conname),
            format('ALTER TABLE %1$s ADD CONSTRAINT %2$I %3$s; COMMENT ON CONSTRAINT %2$I ON %1$s IS %4$L',
                conrelid::regclass, conname, pg_get_constraintdef(oid), obj_description(oid, 'pg_constraint'))
        FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 AND (conrelid IN (TABLE listed) OR confrelid IN (TABLE listed))"""


@contextmanager
def suspended(server: Server, relations: Iterable[Relation]) -> Iterator[None]:
    """Suspend the triggers and foreign keys of these tables, within the caller's transaction.

    Not every managed service lets its administrator set session_replication_role. The tables' owner can remove them and put them back,
    which locks more and checks the foreign keys again. A partition keeps the foreign keys of its table.
    """
    if server.may_set("session_replication_role", "replica"):
        server.run(t"SET LOCAL session_replication_role = replica")
        yield
        return
    switches = server.run(_switches_query(list(map(str, relations))))
    for remove, _ in switches:
        server.run(verbatim(remove))
    yield
    server.run(t"SET CONSTRAINTS ALL IMMEDIATE")  # a table with pending checks cannot be altered
    for _, restore in switches:
        server.run(verbatim(restore))
