"""Reads a shard's catalog, and refuses servers and schemas on which sharding would give wrong results."""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from agent.core.sql.hashing import KEY_TYPES, TEXT, bucket_sql, hash_bytes
from agent.core.sql.planner import REFUSED_FUNCTIONS
from agent.core.sql.shard_map import Schema, Table
from agent.database.admin.cluster import AdminError, Server
from agent.database.config import DatabaseTable

_NOT_FROM_EXTENSION: Final = "NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))"
USER_RELATIONS: Final = f"""(SELECT c.*, nspname FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
    WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND nspname !~ '^(pg_|pilotfish|information_schema$)' AND {_NOT_FROM_EXTENSION}) c"""
_COLUMNS: Final = f"""
    SELECT relname, attname, CASE typnamespace WHEN 'pg_catalog'::regnamespace THEN typname ELSE '' END, attgenerated <> '',
        CASE attidentity WHEN '' THEN coalesce(pg_get_expr(adbin, adrelid), '')
        ELSE format('nextval(%L)', pg_get_serial_sequence(c.oid::regclass::text, attname)) END
    FROM {USER_RELATIONS} JOIN pg_attribute ON attrelid = c.oid AND attnum > 0 AND NOT attisdropped
    JOIN pg_type t ON t.oid = atttypid LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum) ORDER BY relname, attnum"""
_LOCALE: Final = """SELECT current_setting('server_version_num')::int / 10000, datcollate, datctype, datlocprovider, datlocale,
    datcollversion FROM pg_database WHERE datname = current_database()"""


def check_new_shard(server: Server, home: Server) -> None:
    requirements = {
        "PostgreSQL 17 or later": "current_setting('server_version_num')::int >= 170000",
        "a superuser login": "current_setting('is_superuser')::bool",
        "the UTF8 encoding": "current_setting('server_encoding') = 'UTF8'",
        "a little-endian CPU": bucket_sql("'byte order'", TEXT, 1 << 30) + f" = {hash_bytes(b'byte order') % (1 << 30)}",
        "the postgres_fdw extension": "EXISTS (SELECT FROM pg_available_extensions WHERE name = 'postgres_fdw')",
        "an empty database": f"NOT EXISTS (SELECT FROM {USER_RELATIONS})",
    }
    missing = [name for name, test in requirements.items() if not server.value(f"SELECT {test}")]
    if not missing and server.run(_LOCALE) != home.run(_LOCALE):
        missing.append(f"the major version and locale of shard {home.name}")
    if missing:
        raise AdminError(f"shard {server.name} needs {' and '.join(missing)}")


def read_tables(server: Server, distribution: Mapping[str, DatabaseTable]) -> dict[str, Table]:
    columns: dict[str, list[tuple[str, str, bool, str]]] = {}
    for table, name, type_name, generated, default in server.run(_COLUMNS):
        columns.setdefault(table, []).append((name, type_name, generated, default))
    tables = {}
    for table, rows in columns.items():
        placed = distribution.get(table, DatabaseTable())
        tables[table] = Table(
            columns={name: type_name for name, type_name, _, _ in rows},
            key=placed.key,
            reference=placed.reference,
            generated=tuple(name for name, _, generated, _ in rows if generated),
            key_default=next((default for name, _, _, default in rows if name == placed.key and "(" in default), ""),
        )
    return tables


def read_schema(server: Server, distribution: Mapping[str, DatabaseTable], previous: Schema) -> Schema:
    """The schema after a migration. Raises AdminError if it cannot be sharded."""
    tables = read_tables(server, distribution)
    checks = (_table_problems, _foreign_key_problems, _dependency_problems, _function_problems)
    if problems := [problem for check in checks for problem in check(server, tables)]:
        raise AdminError("\n".join(problems))
    functions = server.run(
        "SELECT proname, prokind = 'a', provolatile = 'v' OR proretset FROM pg_proc WHERE pronamespace <> 'pilotfish'::regnamespace"
    )
    return Schema(
        version=previous.version + 1,
        last_drop=previous.version + 1 if previous.tables.keys() - tables.keys() else previous.last_drop,
        tables=tables,
        functions=frozenset(name for name, _, _ in functions),
        aggregates=frozenset(name for name, aggregate, _ in functions if aggregate),
        volatile=frozenset(name for name, _, volatile in functions if volatile),
        custom_types=any("" in table.columns.values() for table in tables.values()),
    )


def _table_problems(server: Server, tables: dict[str, Table]) -> Iterator[str]:
    rows = server.run(
        f"""SELECT nspname, relname, relkind, relrowsecurity, relhasrules AND relkind <> 'v',
        EXISTS (SELECT FROM pg_inherits WHERE inhrelid = c.oid),
        EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND NOT indisvalid),
        EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary AND indimmediate),
        (SELECT attname FROM pg_partitioned_table JOIN pg_attribute ON (attrelid, attnum) = (partrelid, partattrs[0])
            WHERE partrelid = c.oid),
        EXISTS (SELECT FROM pg_attribute JOIN pg_collation l ON l.oid = attcollation JOIN pg_partitioned_table
            ON (attrelid, attnum) = (partrelid, partattrs[0]) WHERE attrelid = c.oid AND NOT collisdeterministic)
        FROM {USER_RELATIONS}"""
    )
    for schema, name, kind, row_security, rules, inherits, invalid_index, primary_key, partition_key, loose_collation in rows:
        table = tables.get(name, Table({}))
        problems = {
            "must be in the schema public": schema != "public",
            "must be a plain table or view": kind not in ("p" if table.key else "r" if table.reference else "rv") or inherits,
            "cannot use row-level security or rules": row_security or rules,
            "has an invalid index; remove ONLY": invalid_index,
            "needs a primary key that is not deferrable": table.key and not primary_key,
            f"must keep its shard key {table.key}": table.key and partition_key != table.key,
            "needs an integer, text or UUID shard key": table.key and table.columns.get(table.key, "text") not in KEY_TYPES,
            "needs a deterministic collation for its shard key": loose_collation,
        }
        yield from (f"table {name} {problem}" for problem, found in problems.items() if found)


def _foreign_key_problems(server: Server, tables: dict[str, Table]) -> Iterator[str]:
    rows = server.run(
        f"""SELECT conname, c.relname, target.relname, ARRAY(
            SELECT ARRAY[a.attname, b.attname]::text[] FROM unnest(conkey, confkey) AS pair (own, other)
            JOIN pg_attribute a ON (a.attrelid, a.attnum) = (conrelid, own)
            JOIN pg_attribute b ON (b.attrelid, b.attnum) = (confrelid, other))
        FROM {USER_RELATIONS} JOIN pg_constraint ON conrelid = c.oid JOIN pg_class target ON target.oid = confrelid
        WHERE contype = 'f' AND conparentid = 0"""
    )
    for name, source_name, target_name, pairs in rows:
        source, target = tables[source_name], tables.get(target_name, Table({}))
        if not (target.reference or [source.key, target.key] in pairs or not (source.key or target.key or source.reference)):
            yield f"foreign key {name} would span shards; match the shard keys, or make {target_name} a reference table"


def _dependency_problems(server: Server, tables: dict[str, Table]) -> Iterator[str]:
    views = server.run(
        f"""SELECT DISTINCT c.relname, used.relname FROM {USER_RELATIONS} JOIN pg_rewrite r ON ev_class = c.oid
        JOIN pg_depend ON (classid, objid) = (r.tableoid, r.oid) JOIN pg_class used ON (refclassid, refobjid) = (used.tableoid, used.oid)"""
    )
    for view, name in views:
        if name in tables and (tables[name].key or tables[name].reference):
            yield f"view {view} would see only one shard of {name}; views may use unsharded tables only"
    borrowed = server.run(
        f"""SELECT c.relname, owner.relname FROM {USER_RELATIONS} JOIN pg_attrdef d ON adrelid = c.oid
        JOIN pg_depend uses ON (uses.classid, uses.objid) = (d.tableoid, d.oid)
        JOIN pg_sequence ON seqrelid = uses.refobjid JOIN pg_depend owns ON owns.objid = seqrelid AND owns.deptype IN ('a', 'i')
        JOIN pg_class owner ON owner.oid = owns.refobjid"""
    )
    for name, owner in borrowed:
        if tables[name].key and not tables[owner].key:
            yield f"table {name} would repeat ids from the sequence of {owner}; give it its own sequence"


def _function_problems(server: Server, tables: dict[str, Table]) -> Iterator[str]:
    """The router cannot see inside a function, so one that names a table or runs dynamic SQL could silently use a single shard."""
    words = [re.escape(name.replace('"', '""')) for name in tables]
    forbidden = re.compile(rf"(?<!\w)({'|'.join([*words, *REFUSED_FUNCTIONS, 'execute', 'pg_advisory_[a-z_]+'])})(?!\w)", re.IGNORECASE)
    functions = server.run(
        f"""SELECT proname, coalesce(pg_get_function_sqlbody(c.oid), prosrc) FROM pg_proc c
        WHERE pronamespace::regnamespace::text !~ '^(pg_|pilotfish$|information_schema$)' AND {_NOT_FROM_EXTENSION}"""
    )
    for name, body in functions:
        if found := forbidden.search(body):
            yield f"function {name} mentions {found[0]}, but runs on one shard only; move that part to the application"
