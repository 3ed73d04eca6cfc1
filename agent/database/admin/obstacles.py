"""Lists what keeps the tables of an ordinary database from being sharded. It reads only the catalogs, and installs nothing."""

import re
from collections.abc import Iterator, Mapping, Sequence
from string.templatelib import Template
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from agent.database.admin.cluster import AdminError, Server
from agent.database.admin.installation import read_sql
from agent.database.sql.hashing import KEY_TYPES
from agent.database.sql.keyed_policies import stays_within_key
from agent.database.sql.keyed_routines import prove_routines
from agent.database.sql.quoting import verbatim
from agent.database.sql.schema_rules import usage_problems, with_policy_usage
from agent.database.sql.shard_map import REVISION, Schema, Table, View

_TABLES: Final = t"""SELECT relname, json_object_agg(attname, CASE typnamespace WHEN 'pg_catalog'::regnamespace THEN typname ELSE '' END
    ORDER BY attnum) FROM pg_class c JOIN pg_attribute ON attrelid = c.oid JOIN pg_type t ON t.oid = atttypid
    WHERE relnamespace = to_regnamespace('public') AND relkind IN ('r', 'p') AND NOT relispartition AND attnum > 0 AND NOT attisdropped
    GROUP BY 1 ORDER BY 1"""
_FOREIGN_KEYS: Final = t"""SELECT source.relname, target.relname FROM pg_constraint
    JOIN pg_class source ON source.oid = conrelid JOIN pg_class target ON target.oid = confrelid
    WHERE source.relnamespace = to_regnamespace('public') AND target.relnamespace = source.relnamespace"""
_POLICIES: Final = t"""SELECT tablename, condition FROM pg_policies, unnest(ARRAY[qual, with_check]) condition
    WHERE schemaname = 'public' AND condition IS NOT NULL"""
_IS_USER_SCHEMA: Final = r"\1::regnamespace::text !~ '^(pg_|information_schema$)'"


class Survey(NamedTuple):
    keys: dict[str, str]
    """By table. It is empty for those that would become reference tables."""
    obstacles: list[str]
    """Each ends with its remedy."""
    consequences: list[str]
    """What `distribute` accepts, but changes for the application."""


def survey(server: Server, wanted_keys: Sequence[str]) -> Survey:
    """A wanted key is a column, for every table that has it, or `table.column`."""
    server.run(t"SET default_transaction_read_only = on")
    columns: dict[str, dict[str, str]] = dict(server.run(_TABLES))
    keys = _shard_keys(columns, wanted_keys)
    links = server.run(_FOREIGN_KEYS)
    while True:
        targets = {target for source, target in links if source in keys and target in columns}
        referenced = targets - keys.keys()
        if not referenced:
            break
        keys |= dict.fromkeys(sorted(referenced), "")
    in_catalogs = server.column(_query_with_keys("obstacles", keys))
    consequences = server.column(_query_with_keys("consequences", keys))

    tables = {}
    for name, types in columns.items():
        key = keys.get(name, "")
        tables[name] = Table(types, key) if types.get(key) in KEY_TYPES else Table(types, reference=name in keys)
    return Survey(keys, [*in_catalogs, *_code_obstacles(server, _read_schema(server, tables))], consequences)


def _query_with_keys(file: str, keys: dict[str, str]) -> Template:
    """The query in a file, whose one parameter is the shard keys."""
    before, after = read_sql(file).split("$1")
    return verbatim(before) + t"{msgspec.json.encode(keys).decode()}" + verbatim(after)


def _shard_keys(columns: Mapping[str, Mapping[str, str]], wanted_keys: Sequence[str]) -> dict[str, str]:
    keys: dict[str, str] = {}
    for wanted in sorted(wanted_keys, key=lambda text: "." not in text):
        table, _, column = wanted.rpartition(".")
        matching = [name for name in columns if table in ("", name) and column in columns[name]]
        if not matching:
            raise AdminError(f"no table in the schema public has the column {wanted}")
        for name in matching:
            keys.setdefault(name, column)
    return dict(sorted(keys.items()))


def _standalone_query(file: str, function: str) -> Template:
    """The query of one of the shards' functions, for a database that lacks them. So this check reads code exactly as a shard does."""
    found = re.search(rf"FUNCTION pilotfish\.{function}\(.*? AS (\$\w*\$)(.*?)\1", read_sql(file), re.DOTALL)
    assert found is not None
    query = re.sub(r"pilotfish\.is_user_schema\((\w+)\)", _IS_USER_SCHEMA, found[2])
    query = query.replace("pilotfish.supplying_patterns()", "unnest('{}'::text[], '{}'::oid[])")  # no primary key is widened yet
    query = query.replace("SELECT relid FROM pilotfish.distributed()", "SELECT oid FROM relation")  # any table may become distributed
    return verbatim(query.replace("pilotfish.without_key_check", ""))


def _read_schema(server: Server, tables: dict[str, Table]) -> Schema:
    """The schema as a router would know it after `distribute`."""
    usage = _standalone_query("schema", "usage_documents")
    document = server.text(t"SELECT json_strip_nulls(to_json(usage)) FROM ({usage:q}) usage (relations, routines)")
    schema = replace(
        msgspec.json.decode(document or b"{}", type=Schema),
        tables=tables,
        revision=REVISION,
        guarded=True,
        views={name: View("") for name in server.column(t"SELECT viewname FROM pg_views WHERE schemaname = 'public'")},
        sequences=frozenset(server.column(t"SELECT sequencename FROM pg_sequences")),
        aggregates=frozenset(server.column(t"SELECT proname FROM pg_proc WHERE prokind = 'a'")),
    )
    mentioning = [name for name, used in schema.routines.items() if schema.sharded_among(used.relations)]
    names = msgspec.json.encode(mentioning).decode()
    sources = server.text(t"SELECT ({_standalone_query('guards', 'routine_sources'):q}) FROM (VALUES ({names}::json)) given (names)")
    return replace(schema, keyed_routines=prove_routines(sources, schema))


def _code_obstacles(server: Server, schema: Schema) -> Iterator[str]:
    policies = [(table, condition) for table, condition in server.run(_POLICIES) if schema.sharded_among([table])]
    beyond_key = {table for table, condition in policies if not stays_within_key(table, condition, schema)}
    yield from usage_problems(with_policy_usage(schema, beyond_key))

    attached = {name for usage in schema.relations.values() for name in usage.routines}
    for name in sorted(schema.routines.keys() - attached - schema.keyed_routines.keys()):
        direct = schema.sharded_among(schema.routines[name].relations)
        if hidden := direct or schema.sharded_among(schema.usage(routines=[name]).relations):
            remedy = "restrict each sharded table to the key in one argument, or move that part to the application"
            yield f"function {name} mentions {hidden[0]}, so calls of it would be refused; {remedy}"

    sources = dict(server.run(t"SELECT proname, prosrc FROM pg_proc WHERE proname = ANY ({list(schema.routines)})"))
    references = [name for name, table in schema.tables.items() if table.reference]
    for table in schema.sharded_among(schema.tables):
        for routine in sorted(schema.usage(relations=[table]).routines & sources.keys()):
            for reference in references:
                if _writes(sources[routine], reference):
                    yield f"function {routine} of {table} writes the reference table {reference}; make that change from the application"


def _writes(code: str, table: str) -> bool:
    write = rf'\b(update|(insert|merge)\s+into|delete\s+from)\s+("?public"?\.)?"?{re.escape(table)}\b'
    return re.search(write, code, re.IGNORECASE) is not None
