"""Rewrites statements for postgres_fdw, COPY and generated keys.

postgres_fdw pushes neither partial aggregates nor LIMIT through a partitioned table, so those two shapes become a UNION ALL over
the buckets. Every other read only has its tables renamed.
"""

import re
from contextlib import suppress
from typing import Final, NamedTuple

from postgast import pg_query_pb2 as pg

from agent.core.sql.analysis import Analysis
from agent.core.sql.errors import SqlError, unsupported
from agent.core.sql.hashing import bucket_sql
from agent.core.sql.quoting import identifier
from agent.core.sql.shard_map import QUERY_SCHEMA, ShardMap, Table, partition_name
from agent.core.sql.syntax import children, deparse, expression, find, kind_of, names, parse, select

_PLACEHOLDER: Final = b"pilotfish_placeholder"
_PUBLIC: Final = re.compile(rb'(public|"public")\s*\.', re.IGNORECASE)
_SYSTEM_COLUMNS: Final = {"ctid", "xmin", "xmax", "cmin", "cmax", "tableoid"}
_SIMPLE_CLAUSES: Final = {
    *("target_list", "from_clause", "where_clause", "group_clause", "having_clause"),
    *("sort_clause", "limit_count", "limit_offset", "limit_option", "op"),
}
_UNION_SOURCE_BYTES_MAX: Final = 8192


class CrossShardRead(NamedTuple):
    strategy: str
    sql: bytes


def cross_shard_read(sql: bytes, shard_map: ShardMap) -> CrossShardRead:
    tree = parse(sql)
    analysis = Analysis(tree.stmts[0].stmt, shard_map.schema)
    renamed = _rename_tables(sql, tree, analysis)
    if len(sql) <= _UNION_SOURCE_BYTES_MAX and b"pilotfish_" not in sql.lower() and _is_simple_scan(tree, analysis, shard_map):
        with suppress(SqlError):  # the renamed statement is always correct
            if (rewritten := _per_bucket(tree, analysis, shard_map)) is not None:
                return rewritten
    return CrossShardRead("foreign tables", renamed)


def _rename_tables(sql: bytes, tree: pg.ParseResult, analysis: Analysis) -> bytes:
    remote = [use.node for use in analysis.uses if not use.table.reference]
    places = {node.location: bool(node.schemaname) for node in remote}
    for column in find(tree, pg.ColumnRef):
        parts = names(column.fields)
        if parts[-1] in _SYSTEM_COLUMNS:
            raise unsupported(f"the system column {parts[-1]} has no meaning across shards", "Restrict the query to one shard key.")
        if len(parts) == 3 and any(node.relname == parts[1] for node in remote):
            places[column.location] = True
    pieces, copied = [], 0
    for at, qualified in sorted(places.items()):
        pieces += [sql[copied:at], f" {QUERY_SCHEMA}.".encode()]
        copied = at
        if qualified:
            if (prefix := _PUBLIC.match(sql, at)) is None:
                raise unsupported("this form of table name is not supported across shards", "Write it as public.name or name.")
            copied = prefix.end()
    return b"".join([*pieces, sql[copied:]])


def _column(node: pg.Node, table: Table) -> str:
    """The name of the column that `node` is, or an empty string."""
    parts = names(node.column_ref.fields)
    return parts[-1] if parts and parts[-1] in table.columns else ""


def _is_simple_scan(tree: pg.ParseResult, analysis: Analysis, shard_map: ShardMap) -> bool:
    """Whether the statement reads all buckets of one table, and nothing else."""
    query = tree.stmts[0].stmt.select_stmt
    if [kind_of(item) for item in query.from_clause] != ["range_var"] or len(analysis.uses) != 1:
        return False
    use = analysis.uses[0]
    known = {"", *use.table.columns, *(target.res_target.name for target in query.target_list), *shard_map.schema.aggregates}
    parameters = [parameter.number for parameter in find(query, pg.ParamRef)]
    prunable = any(
        names(test.name) == ["="] and _column(test.lexpr, use.table) == use.table.key for test in find(query.where_clause, pg.A_Expr)
    )
    return (
        bool(use.table.key)
        and len(parameters) == len(set(parameters))  # its first use decides a parameter's type, and a rewrite reorders the uses
        and not (use.keys or prunable or use.node.alias.colnames)
        and {field.name for field, _ in query.ListFields()} <= _SIMPLE_CLAUSES
        and not any(find(query, kind) for kind in (pg.SubLink, pg.JsonAggConstructor, pg.GroupingFunc))
        and not any(call.HasField("over") or names(call.funcname)[-1] in shard_map.schema.volatile for call in analysis.calls)
        and all(
            (len(parts) == 1 and parts[0] in known) or (len(parts) == 2 and parts[1] in ("", *use.table.columns))
            for parts in (names(column.fields) for column in find(query, pg.ColumnRef))
        )
    )


def _per_bucket(tree: pg.ParseResult, analysis: Analysis, shard_map: ShardMap) -> CrossShardRead | None:
    use, outer = analysis.uses[0], tree.stmts[0].stmt.select_stmt
    name = use.node.relname
    inner_tree = parse(b"SELECT FROM %s AS %s" % (_PLACEHOLDER, identifier(use.node.alias.aliasname or name).encode()))
    inner = inner_tree.stmts[0].stmt.select_stmt
    aggregates = [call for call in analysis.calls if names(call.funcname)[-1] in shard_map.schema.aggregates]
    if not (_split_aggregates(outer, inner, aggregates, use.table) if aggregates else _split_top_n(outer, inner, use.table)):
        return None
    if outer.HasField("where_clause"):
        inner.where_clause.CopyFrom(outer.where_clause)
        outer.ClearField("where_clause")
    outer.from_clause[0].CopyFrom(inner.from_clause[0])
    branch, merge = deparse(inner_tree), deparse(tree)
    if (branch + merge).count(_PLACEHOLDER) != 2:
        return None
    partitions = (identifier(QUERY_SCHEMA, partition_name(name, bucket)).encode() for bucket in range(len(shard_map.owners)))
    union = b" UNION ALL ".join(b"(%s)" % branch.replace(_PLACEHOLDER, partition) for partition in partitions)
    return CrossShardRead("partial aggregates" if aggregates else "top-N", merge.replace(_PLACEHOLDER, b"(%s)" % union))


def _split_aggregates(outer: pg.SelectStmt, inner: pg.SelectStmt, calls: list[pg.FuncCall], table: Table) -> bool:
    groups = {_column(node, table): node for node in outer.group_clause}
    if "" in groups or table.key in groups or find(outer, pg.A_Star):
        return False  # PostgreSQL pushes down groups by the shard key itself
    inner.group_clause.extend(groups.values())
    inner.target_list.extend(pg.Node(res_target=pg.ResTarget(val=node)) for node in groups.values())

    def partial(call: pg.FuncCall, function: str) -> str:
        target = inner.target_list.add().res_target
        target.name = name = f"pilotfish_{len(inner.target_list)}"
        target.val.func_call.CopyFrom(call)
        target.val.func_call.funcname[-1].string.sval = function
        return name

    for call in calls:
        if call.agg_distinct or call.agg_order or len(call.args) > 1 or any(find(part, pg.CollateClause) for part in children(call)):
            return False
        argument_type = table.columns.get(_column(call.args[0], table)) if call.args else None
        # The functions in the schema pilotfish keep the original's result type and column name.
        match names(call.funcname), argument_type:
            case (["count" as function], _) | (["sum" as function], "int2" | "int4"):
                merged = f"pilotfish.{function}({partial(call, function)})"
            case (["min" | "max" as function], _) | (["sum" as function], "int8" | "numeric" | "float8" | "interval"):
                merged = f"{function}({partial(call, function)})"
            case ["avg"], "int2" | "int4" | "int8" | "numeric":
                merged = f"pilotfish.avg(sum({partial(call, 'sum')}), sum({partial(call, 'count')}))"
            case _:
                return False
        call.CopyFrom(expression(merged).func_call)
    return True


def _split_top_n(outer: pg.SelectStmt, inner: pg.SelectStmt, table: Table) -> bool:
    if outer.group_clause or outer.HasField("having_clause") or outer.limit_option != pg.LIMIT_OPTION_COUNT:
        return False
    if not outer.HasField("limit_count") or not outer.sort_clause:
        return False
    # ORDER BY prefers output names to column names, and an expression derives its name from any word in it.
    shadowed: set[str] = set()
    for target in (node.res_target for node in outer.target_list):
        if target.name:
            shadowed |= {target.name} - {_column(target.val, table)}
        elif kind_of(target.val) in ("func_call", "a_expr", "a_const"):
            shadowed |= {"nullif", "?column?", *names(target.val.func_call.funcname)}
        elif kind_of(target.val) != "column_ref":
            shadowed |= set(table.columns)
    for order in (node.sort_by.node for node in outer.sort_clause):
        column = _column(order, table)
        if not column or (column in shadowed and len(order.column_ref.fields) == 1):
            return False
    # The sum is numeric and capped, because drivers send the largest bigint to mean "no limit".
    template = select(f"SELECT * LIMIT least($1::int8::numeric + coalesce($2::int8, 0), {2**63 - 1})")
    for node in [node for node in find(template, pg.Node) if node.param_ref.number]:
        offset = outer.limit_offset if outer.HasField("limit_offset") else expression("0")
        node.CopyFrom(outer.limit_count if node.param_ref.number == 1 else offset)
    inner.MergeFrom(template)
    inner.sort_clause.extend(outer.sort_clause)
    return True


def copy_as_query(copy: pg.CopyStmt, table: Table) -> None:
    """Turn COPY table TO into COPY (SELECT ...) TO, which works on partitioned and foreign tables."""
    columns = ", ".join(map(identifier, names(copy.attlist) or table.stored_columns))
    copy.query.select_stmt.CopyFrom(select(f"SELECT {columns} FROM {identifier('public', copy.relation.relname)}"))
    copy.ClearField("relation")
    copy.ClearField("attlist")


def with_generated_key(insert: pg.InsertStmt, table: Table, shard_map: ShardMap) -> bool:
    """Make an INSERT that omits its shard key draw default values until one belongs to the shard that runs it."""
    source = insert.select_stmt.select_stmt
    columns = [column.res_target.name for column in insert.cols]
    if not table.key_default or not columns or table.key in columns or insert.override != pg.OVERRIDING_NOT_SET:
        return False
    if source.op != pg.SETOP_NONE or source.distinct_clause:
        return False
    key = expression(f"pilotfish.generate_key('', '', NULL::{identifier(table.columns[table.key])})")
    key.func_call.args[0].a_const.sval.sval = table.key_default
    key.func_call.args[1].a_const.sval.sval = bucket_sql("key", table.family, len(shard_map.owners))
    insert.cols.add().res_target.name = table.key
    insert.override = pg.OVERRIDING_SYSTEM_VALUE
    for row in source.values_lists:
        row.list.items.append(key)
    if not source.values_lists:
        source.target_list.add().res_target.val.CopyFrom(key)
    return True
