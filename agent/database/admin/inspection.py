"""Checks that a server can be a shard, and reads the tables of any database."""

from collections.abc import Iterable
from typing import Final

from agent.database.admin.cluster import AdminError, Relation, Server
from agent.database.sql.hashing import TEXT, bucket_sql, hash_bytes
from agent.database.sql.quoting import verbatim

_NOT_FROM_EXTENSION: Final = t"NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))"
USER_RELATIONS: Final = t"""(SELECT c.*, nspname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND nspname !~ '^(pg_|pilotfish|information_schema$)' AND {_NOT_FROM_EXTENSION:q}) c"""
_COLUMNS: Final = t"""
    SELECT relname, attname, CASE typnamespace WHEN 'pg_catalog'::regnamespace THEN typname ELSE '' END
    FROM {USER_RELATIONS:q} JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND NOT attisdropped JOIN pg_type t ON t.oid = atttypid"""
_LOCALE: Final = t"""SELECT current_setting('server_version_num')::int / 10000, datcollate, datctype, datlocprovider, datlocale,
    datcollversion FROM pg_database WHERE datname = current_database()"""


def check_new_shard(server: Server, home: Server) -> None:
    """Raise AdminError unless the server and the login can serve as a shard."""
    buckets = 1 << 30
    bucket = verbatim(bucket_sql("'byte order'", TEXT, buckets))
    requirements = {
        "PostgreSQL 17 or later": t"current_setting('server_version_num')::int >= 170000",
        "a login that may create schemas in the database": t"has_database_privilege(current_database(), 'CREATE')",
        "the UTF8 encoding": t"current_setting('server_encoding') = 'UTF8'",
        "a little-endian CPU": t"{bucket:q} = {hash_bytes(b'byte order') % buckets}",
        "an empty database": t"NOT EXISTS (SELECT FROM {USER_RELATIONS:q})",
    }
    missing = [name for name, test in requirements.items() if not server.value(t"SELECT {test:q}")]
    if not missing and server.run(_LOCALE) != home.run(_LOCALE):
        missing.append(f"the major version and locale of shard {home.name}")
    if missing:
        raise AdminError(f"shard {server.name} needs {' and '.join(missing)}")


def check_rows_are_valid(server: Server, relations: Iterable[Relation]) -> None:
    """Another shard would refuse the old rows that break a NOT VALID constraint."""
    names = list(map(str, relations))
    unvalidated = t"""SELECT conrelid::regclass::text, coalesce(pg_partition_root(conrelid), conrelid::regclass)::text, conname,
        coalesce(pg_get_expr(conbin, conrelid), pilotfish.quoted(pilotfish.column_names(conrelid, conkey)) || ' IS DISTINCT FROM NULL')
        FROM pg_constraint WHERE contype IN ('c', 'n') AND NOT convalidated AND pg_get_constraintdef(oid) NOT LIKE '%NOT ENFORCED'
        AND conrelid = ANY ({names}::regclass[])"""
    for relation, table, constraint, test in server.run(unvalidated):
        if server.run(t"SELECT 1 FROM {verbatim(relation):q} WHERE NOT ({verbatim(test):q}) LIMIT 1"):
            raise AdminError(
                f"rows of {table} break its NOT VALID constraint {constraint}, so they cannot be copied; correct them or drop it"
            )


def read_columns(server: Server) -> dict[str, dict[str, str]]:
    """As in `Table.columns`, by table."""
    columns: dict[str, dict[str, str]] = {}
    for table, name, type_name in server.run(_COLUMNS):
        columns.setdefault(table, {})[name] = type_name
    return columns
