"""Rewrites catalog queries so that they describe the user's schema: plain tables with their own keys, and nothing internal."""

from typing import Final

from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis
from agent.database.sql.quoting import identifier, literals, render
from agent.database.sql.shard_map import INTERNAL_SCHEMAS, Schema
from agent.database.sql.syntax import deparse, find, kind_of, names, parse, select

_NAMES: Final = render(t"({literals(INTERNAL_SCHEMAS):q})")
_SCHEMAS: Final = f"(SELECT oid FROM pg_catalog.pg_namespace WHERE nspname IN {_NAMES})"
_RELATIONS: Final = f"(SELECT oid FROM pg_catalog.pg_class WHERE relnamespace IN {_SCHEMAS})"
_SHARDED: Final = "(SELECT relid FROM pilotfish.distributed() WHERE key <> '')"
_SHARDED_INDEXES: Final = f"(SELECT indexrelid FROM pg_catalog.pg_index WHERE indrelid IN {_SHARDED})"
_WIDENED: Final = "(SELECT objoid FROM pg_catalog.pg_description WHERE objoid >= 16384 AND description LIKE 'pilotfish: %')"
_WIDENED_INDEXES: Final = f"(SELECT conindid FROM pg_catalog.pg_constraint WHERE contype = 'p' AND oid IN {_WIDENED})"
_DERIVED: Final = f"conparentid <> 0 AND confrelid IN {_RELATIONS}"
_HIDDEN_CONSTRAINT: Final = f"(SELECT conname FROM pg_catalog.pg_constraint WHERE {_DERIVED})"
_ADDED_COLUMNS: Final = f"""(SELECT conname, attname FROM pg_catalog.pg_constraint c JOIN pg_catalog.pg_attribute
    ON (attrelid, attnum) IN ((conrelid, conkey[cardinality(conkey)]), (confrelid, confkey[cardinality(confkey)]))
    WHERE c.oid IN {_WIDENED})"""
_FDW: Final = r"(SELECT oid FROM pg_catalog.pg_extension WHERE extname = 'postgres_fdw' AND extnamespace = 'pilotfish'::regnamespace)"
_FILTERS: Final = {
    "pg_namespace": f"nspname NOT IN {_NAMES}",
    "pg_class": f"relnamespace NOT IN {_SCHEMAS}",
    "pg_type": f"typnamespace NOT IN {_SCHEMAS}",
    "pg_proc": f"pronamespace NOT IN {_SCHEMAS}",
    "pg_extension": f"extnamespace NOT IN {_SCHEMAS}",
    "pg_constraint": f"connamespace NOT IN {_SCHEMAS} AND NOT ({_DERIVED})",
    "pg_index": f"indrelid NOT IN {_RELATIONS}",
    "pg_sequence": f"seqrelid NOT IN {_RELATIONS}",
    "pg_inherits": f"inhrelid NOT IN {_RELATIONS}",
    "pg_partitioned_table": f"partrelid NOT IN {_SHARDED} AND partrelid NOT IN {_RELATIONS}",
    "pg_trigger": f"tgname !~ '^!pilotfish' AND tgrelid NOT IN {_RELATIONS}",
    "pg_statistic_ext": f"stxnamespace NOT IN {_SCHEMAS}",
    "pg_description": "description NOT LIKE 'pilotfish: %'",
    "pg_foreign_server": r"srvname NOT LIKE 'pilotfish\_%'",
    "pg_foreign_data_wrapper": f"oid NOT IN (SELECT objid FROM pg_catalog.pg_depend WHERE refobjid IN {_FDW})",
    "pg_depend": f"deptype <> 'e' OR refobjid NOT IN {_FDW}",
    "pg_publication": r"pubname NOT LIKE 'pilotfish\_%'",
    "pg_subscription": r"subname NOT LIKE 'pilotfish\_%'",
    **dict.fromkeys(
        ("pg_tables", "pg_indexes", "pg_sequences", "pg_stat_user_tables", "pg_stat_user_indexes"), f"schemaname NOT IN {_NAMES}"
    ),
}
_STANDARD_FILTERS: Final = {
    **dict.fromkeys(("tables", "columns", "table_privileges", "role_table_grants"), f"table_schema NOT IN {_NAMES}"),
    **dict.fromkeys(
        ("table_constraints", "referential_constraints", "check_constraints"),
        f"constraint_schema NOT IN {_NAMES} AND constraint_name NOT IN {_HIDDEN_CONSTRAINT}",
    ),
    **dict.fromkeys(
        ("key_column_usage", "constraint_column_usage"),
        f"table_schema NOT IN {_NAMES} AND constraint_name NOT IN {_HIDDEN_CONSTRAINT} "
        f"AND (constraint_name, column_name) NOT IN {_ADDED_COLUMNS}",
    ),
    "schemata": f"schema_name NOT IN {_NAMES}",
    "sequences": f"sequence_schema NOT IN {_NAMES}",
    "routines": f"routine_schema NOT IN {_NAMES}",
    "triggers": f"trigger_name !~ '^!pilotfish' AND trigger_schema NOT IN {_NAMES}",
}
_OVERRIDES: Final = {
    "pg_class": {
        "relkind": f"CASE WHEN relkind = 'p' AND oid IN {_SHARDED} THEN 'r' "
        f"WHEN relkind = 'I' AND oid IN {_SHARDED_INDEXES} THEN 'i' ELSE relkind END",
        "relhassubclass": f"relhassubclass AND oid NOT IN {_SHARDED}",
    },
    "pg_constraint": {
        name: f"CASE WHEN oid IN {_WIDENED} THEN {name}[1:cardinality({name}) - 1] ELSE {name} END" for name in ("conkey", "confkey")
    },
    "pg_index": {
        **{
            name: f"CASE WHEN indexrelid IN {_WIDENED_INDEXES} THEN ({name} - 1)::int2 ELSE {name} END"
            for name in ("indnatts", "indnkeyatts")
        },
        **{
            name: f"CASE WHEN indexrelid IN {_WIDENED_INDEXES} THEN pilotfish.without_entry({name}, indnkeyatts) ELSE {name} END"
            for name in ("indkey", "indclass", "indcollation", "indoption")
        },
    },
    "pg_indexes": {
        "indexdef": "coalesce(pilotfish.user_indexdef("
        "CASE schemaname WHEN 'public' THEN to_regclass(format('public.%I', indexname)) END, indexdef), indexdef)"
    },
    "pg_proc": {"prosrc": "pilotfish.without_prologue(prosrc)"},
    "pg_sequence": {
        "seqincrement": "CASE WHEN seqincrement = 64 AND seqrelid IN (SELECT pilotfish.interleaved()) THEN 1 ELSE seqincrement END"
    },
}
_FUNCTIONS: Final = ("pg_get_constraintdef", "pg_get_indexdef", "pg_get_sequence_data", "pg_get_functiondef", "pg_get_function_sqlbody")
"""The functions that the shards replace."""
_SYSTEM_COLUMNS: Final = {"tableoid", "xmin", "ctid"}


def _replacement(table: pg.RangeVar, schema: Schema, mentioned: set[str]) -> str:
    """The query to read in place of a catalog, if any. `mentioned` has the statement's column names, and an empty one for a star."""
    name = table.relname
    if table.schemaname == "information_schema":
        return f"SELECT * FROM information_schema.{name} WHERE {_STANDARD_FILTERS[name]}" if name in _STANDARD_FILTERS else ""
    if name not in _FILTERS:
        return ""
    if name == "pg_subscription" and mentioned.isdisjoint(("", "subconninfo")):
        return _public_subscription_columns(schema)
    overrides = _OVERRIDES.get(name, {}) if schema.distributed else {}
    columns = []
    for column in schema.catalog_columns.get(name, ()):
        value = overrides.get(column, identifier(column))
        columns.append(f"{value} AS {identifier(column)}")
    columns = columns or ["*"]
    is_view = _FILTERS[name].startswith("schemaname")
    if not is_view:
        columns += sorted(_SYSTEM_COLUMNS & mentioned)
    return f"SELECT {', '.join(columns)} FROM pg_catalog.{name} WHERE {_FILTERS[name]}"


def _public_subscription_columns(schema: Schema) -> str:
    """Only a superuser may read subconninfo, and PostgreSQL checks a subquery's columns even if nothing uses them."""
    known = schema.catalog_columns.get("pg_subscription", ())
    columns = ", ".join(identifier(column) for column in known if column != "subconninfo")
    return f"SELECT {columns} FROM pg_catalog.pg_subscription WHERE {_FILTERS['pg_subscription']}" if known else ""


def hide_internals(sql: bytes, schema: Schema) -> bytes:
    """The rewritten statement, or nothing if it needs no change."""
    tree = parse(sql)
    analysis = Analysis(tree.stmts[0].stmt, schema)
    columns = find(tree, pg.ColumnRef)
    mentioned = {names(column.fields)[-1] for column in columns}
    queries = {table.location: _replacement(table, schema, mentioned) for table in analysis.catalogs}
    reads_sequence = mentioned == {"last_value", "is_called"}  # as pg_dump 17 does
    for use in analysis.uses:
        if reads_sequence and use.node.relname in schema.sequences:
            name = identifier(*filter(None, (use.node.schemaname, use.node.relname)))
            queries[use.node.location] = render(t"SELECT * FROM pilotfish.pg_get_sequence_data({name})")
    calls = []
    if schema.distributed:
        calls = [call for call in analysis.calls if names(call.funcname)[-1] in _FUNCTIONS]
    if analysis.locks_rows or not (calls or any(queries.values())):
        return b""
    for call in calls:
        del call.funcname[:-1]
        call.funcname.insert(0, pg.Node(string=pg.String(sval="pilotfish")))
    for column in columns:
        if len(column.fields) == 3 and names(column.fields)[0] in ("pg_catalog", "information_schema"):
            del column.fields[0]
    _keep_grouping(analysis, queries)
    tables = [node for node in find(tree, pg.Node) if kind_of(node) == "range_var"]
    for node in tables:
        if query := queries.get(node.range_var.location):
            substitute(node, query)
    return deparse(tree)


def substitute(table: pg.Node, query: str) -> None:
    """Replace a table in FROM with a subquery of the same name."""
    subquery = pg.RangeSubselect(subquery=pg.Node(select_stmt=select(query)), alias=table.range_var.alias)
    subquery.alias.aliasname = subquery.alias.aliasname or table.range_var.relname
    table.range_subselect.CopyFrom(subquery)


def _keep_grouping(analysis: Analysis, queries: dict[int, str]) -> None:
    """GROUP BY a catalog's oid allows its other columns, but a subquery has no primary key."""
    replaced = {table.alias.aliasname or table.relname for table in analysis.catalogs if queries[table.location]}
    for query, _ in analysis.selects:
        groups = [names(item.column_ref.fields) for item in query.group_clause]
        grouped_by_oid = {alias for alias in replaced if [alias, "oid"] in groups}
        for target in [*query.target_list, *query.sort_clause]:
            for column in find(target, pg.ColumnRef):
                parts = names(column.fields)
                if len(parts) == 2 and parts[0] in grouped_by_oid and parts[1]:
                    query.group_clause.append(pg.Node(column_ref=column))
