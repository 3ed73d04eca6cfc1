"""Decides whether a query divides by a shard key: whether each of its rows depends on the rows of one key only.

Each shard can then run it on its own rows. The functions take the key column as its table's alias and its own name.
"""

from typing import Final

from postgast import pg_query_pb2 as pg

from agent.database.sql.shard_map import Schema
from agent.database.sql.syntax import find, group_expressions, names, output_column

UNSPLITTABLE: Final = (pg.JsonAggConstructor, pg.GroupingFunc, pg.GroupingSet)
Column = tuple[str, str]


def outputs_of(query: pg.SelectStmt) -> list[pg.Node]:
    """The clauses that are evaluated after grouping."""
    return [*query.target_list, query.having_clause, *query.sort_clause, *query.distinct_clause, *query.window_clause]


def output_calls(query: pg.SelectStmt) -> list[pg.FuncCall]:
    return [call for part in outputs_of(query) for call in find(part, pg.FuncCall)]


def is_aggregate(call: pg.FuncCall, schema: Schema) -> bool:
    return names(call.funcname)[-1] in schema.aggregates and not call.HasField("over")


def has_distinct_on(query: pg.SelectStmt) -> bool:
    return any(item.WhichOneof("node") for item in query.distinct_clause)


def rows_are_independent(query: pg.SelectStmt, key: Column, schema: Schema) -> bool:
    """Whether no group, window or DISTINCT ON combines rows with different keys. It ignores plain DISTINCT and LIMIT."""
    if any(find(query, kind) for kind in UNSPLITTABLE):
        return False
    calls = output_calls(query)
    if not all(_is_partitioned_by(call.over, query, key) for call in calls if call.HasField("over")):
        return False
    if has_distinct_on(query) and not any(_output_is_column(item, query, key) for item in query.distinct_clause):
        return False
    has_aggregates = any(is_aggregate(call, schema) for call in calls)
    is_grouped = query.group_clause or query.HasField("having_clause") or has_aggregates
    return not is_grouped or any(_is_column(item, key) for item in group_expressions(query))


def subquery_divides(query: pg.SelectStmt, key: Column, schema: Schema) -> bool:
    """Whether a subquery's rows are those that it returns for each key alone."""
    if query.HasField("limit_count") or query.HasField("limit_offset") or query.locking_clause:
        return False
    is_distinct = query.distinct_clause and not has_distinct_on(query)
    if is_distinct and not any(_is_column(target.res_target.val, key) for target in query.target_list):
        return False
    return rows_are_independent(query, key, schema)


def _is_column(node: pg.Node, column: Column) -> bool:
    parts = tuple(names(node.column_ref.fields))
    return parts[-2:] == column or parts == column[1:]


def _output_is_column(item: pg.Node, query: pg.SelectStmt, column: Column) -> bool:
    """An item of DISTINCT ON may be an output's position, and an output's name hides a table's column."""
    if item.a_const.ival.ival > 0:
        return any(_is_column(value, column) for value in output_column(query, item.a_const.ival.ival - 1))
    parts = names(item.column_ref.fields)
    for target in (node.res_target for node in query.target_list):
        if parts == [target.name or _implicit_name(target.val)]:
            return _is_column(target.val, column)
    return _is_column(item, column)


def _implicit_name(value: pg.Node) -> str:
    """The name of an output without AS, where that can be a column's."""
    if value.HasField("type_cast"):
        return _implicit_name(value.type_cast.arg)
    if value.HasField("collate_clause"):
        return _implicit_name(value.collate_clause.arg)
    if value.HasField("case_expr"):
        return _implicit_name(value.case_expr.defresult)
    if value.HasField("a_indirection"):
        fields = [name for name in names(value.a_indirection.indirection) if name]
        return fields[-1] if fields else _implicit_name(value.a_indirection.arg)
    if value.HasField("sub_link"):
        first = value.sub_link.subselect.select_stmt.target_list[:1]
        return next((node.res_target.name or _implicit_name(node.res_target.val) for node in first), "")
    parts = names([*value.column_ref.fields, *value.func_call.funcname])
    return parts[-1] if parts else ""


def _is_partitioned_by(window: pg.WindowDef, query: pg.SelectStmt, key: Column) -> bool:
    inherited = {window.name, window.refname}
    partitions = list(window.partition_clause)
    for definition in reversed([node.window_def for node in query.window_clause]):  # each can refer to an earlier one
        if definition.name in inherited:
            inherited.add(definition.refname)
            partitions += definition.partition_clause
    return any(_is_column(item, key) for item in partitions)
