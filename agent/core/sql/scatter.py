"""Splits a statement into one query that every shard runs on its own rows, and a query that merges their results."""

from collections.abc import Callable, Sequence
from typing import Final

from postgast import pg_query_pb2 as pg

from agent.core.sql.analysis import Analysis, TableUse, output_column
from agent.core.sql.quoting import identifier
from agent.core.sql.rewrite import column_of, group_expressions
from agent.core.sql.shard_map import Schema
from agent.core.sql.syntax import children, expression, find, kind_of, names, same, select

ROWS: Final = "pilotfish_rows_"
"""With a number, the placeholder for gathered rows. Their columns are called c1, c2 and so on."""
TYPE: Final = "pilotfish_type_"
"""With a number, the placeholder for the type of that column."""
_MERGED_BY_THEMSELVES: Final = ("min", "max", "bool_and", "bool_or", "every", "bit_and", "bit_or")
_EXACT_SUMS: Final = ("int2", "int4", "int8", "numeric", "float8")
_UNSPLITTABLE: Final = (pg.JsonAggConstructor, pg.GroupingFunc, pg.GroupingSet)


def anchor_of(node: pg.Node, analysis: Analysis) -> TableUse | None:
    """The table by whose rows the statement divides among the shards, if each has all the other rows that it needs."""
    anchor, colocated = analysis.colocated()
    others = [use for use in analysis.uses if use is not anchor]
    if analysis.catalogs or any(use.written or not (use.table.reference or use in colocated) for use in others):
        return None
    if analysis.locks_rows and any(use.table.reference for use in others) and not _locks_only(node, anchor):
        return None
    return None if node.select_stmt.HasField("into_clause") else anchor


def _locks_only(node: pg.Node, use: TableUse | None) -> bool:
    """Whether `FOR UPDATE OF` or its like limits the statement's row locks to this table of its FROM clause."""
    clauses = [item.locking_clause for item in node.select_stmt.locking_clause]
    if use is None or len(clauses) != len(find(node, pg.LockingClause)):
        return False
    return all({table.range_var.relname for table in clause.locked_rels} == {use.alias} for clause in clauses)


def _outputs(query: pg.SelectStmt) -> list[pg.Node]:
    return [*query.target_list, query.having_clause, *query.sort_clause, *query.distinct_clause]


def _calls(query: pg.SelectStmt) -> list[pg.FuncCall]:
    return [call for part in _outputs(query) for call in find(part, pg.FuncCall)]


def _is_aggregate(call: pg.FuncCall, schema: Schema) -> bool:
    return names(call.funcname)[-1] in schema.aggregates and not call.HasField("over")


def _rows_are_independent(query: pg.SelectStmt, anchor: TableUse, schema: Schema) -> bool:
    """Whether no output row combines rows with different keys."""
    calls = _calls(query)
    if any(call.HasField("over") for call in calls) or any(find(query, kind) for kind in _UNSPLITTABLE):
        return False
    if query.group_clause or query.HasField("having_clause") or any(_is_aggregate(call, schema) for call in calls):
        return any(column_of(item, anchor) == anchor.table.key for item in group_expressions(query))
    return True


def concatenates(node: pg.Node, analysis: Analysis, schema: Schema) -> bool:
    """Whether the statement's result is that of each shard in turn, up to its LIMIT."""
    anchor, query = anchor_of(node, analysis), node.select_stmt
    if anchor is None or kind_of(node) not in ("select_stmt", "update_stmt", "delete_stmt"):
        return False
    if kind_of(node) != "select_stmt":
        return not has_volatile_subquery(node, schema)
    ordered = query.sort_clause or query.distinct_clause or query.HasField("limit_offset")
    return not ordered and _rows_are_independent(query, anchor, schema)


def has_volatile_subquery(node: pg.Node, schema: Schema) -> bool:
    """Such a subquery could choose different rows on each shard."""
    calls = (call for query in find(node, pg.SelectStmt) for call in find(query, pg.FuncCall))
    return any(names(call.funcname)[-1] in schema.volatile - {"unnest", "generate_series"} for call in calls)


def split(
    query: pg.SelectStmt, anchor: TableUse, output_names: Sequence[str], schema: Schema
) -> tuple[str, pg.SelectStmt, pg.SelectStmt] | None:
    """The strategy, the shards' query and the merging query."""
    if query.limit_option == pg.LIMIT_OPTION_WITH_TIES or any(item.WhichOneof("node") for item in query.distinct_clause):
        return None
    if any(find(part, pg.SubLink) or find(part, pg.FuncCall) for part in (query.limit_count, query.limit_offset)):
        return None
    inner, outer = pg.SelectStmt(), select(f"SELECT FROM {ROWS}0")
    inner.CopyFrom(query)
    outer.distinct_clause.extend(query.distinct_clause)
    outer.sort_clause.extend(query.sort_clause)
    outer.limit_option = query.limit_option
    for clause in ("limit_count", "limit_offset"):
        if query.HasField(clause):
            getattr(outer, clause).CopyFrom(getattr(query, clause))
    if _rows_are_independent(query, anchor, schema):
        _split_rows(inner, outer, output_names)
        return "top-N" if query.HasField("limit_count") else "merged rows", inner, outer
    return ("partial aggregates", inner, outer) if _split_aggregates(query, inner, outer, anchor, output_names, schema) else None


def _output_position(item: pg.Node, output_names: Sequence[str]) -> int:
    """The output column that an ORDER BY item names, counted from 1, or 0."""
    parts = names(item.column_ref.fields)
    return output_names.index(parts[0]) + 1 if len(parts) == 1 and parts[0] in output_names else item.a_const.ival.ival


def _split_rows(inner: pg.SelectStmt, outer: pg.SelectStmt, output_names: Sequence[str]) -> None:
    width = len(output_names)
    for number, name in enumerate(output_names, 1):
        outer.target_list.add().res_target.CopyFrom(pg.ResTarget(name=name, val=expression(f"c{number}")))
    for order, own in zip(outer.sort_clause, inner.sort_clause, strict=True):
        item = order.sort_by.node
        position = _output_position(item, output_names)
        if not position and inner.distinct_clause:  # then it is also an output column
            position = next((n for n, target in enumerate(inner.target_list, 1) if same(target.res_target.val, item)), 0)
            position *= len(inner.target_list) == len(output_names)
        if not position:
            inner.target_list.add().res_target.CopyFrom(pg.ResTarget(name=f"pilotfish_order_{width}", val=item))
            position = width = width + 1
        own.sort_by.node.CopyFrom(expression(str(position)))
        item.CopyFrom(expression(f"{ROWS}0.c{position}"))
    inner.ClearField("limit_offset")
    if not outer.HasField("limit_count"):
        inner.ClearField("sort_clause")
        inner.limit_option = pg.LIMIT_OPTION_DEFAULT
    elif outer.HasField("limit_offset"):
        # The sum is numeric and capped, because drivers send the largest bigint to mean "no limit".
        total = expression(f"least($1::int8::numeric + coalesce($2::int8, 0), {2**63 - 1})")
        for node in [node for node in find(total, pg.Node) if node.param_ref.number]:
            node.CopyFrom(outer.limit_count if node.param_ref.number == 1 else outer.limit_offset)
        inner.limit_count.CopyFrom(total)


def _split_aggregates(
    query: pg.SelectStmt, inner: pg.SelectStmt, outer: pg.SelectStmt, anchor: TableUse, output_names: Sequence[str], schema: Schema
) -> bool:
    if any(find(part, kind) for part in [*_outputs(query), *query.group_clause] for kind in (*_UNSPLITTABLE, pg.SubLink, pg.A_Star)):
        return False
    if any(call.HasField("over") for call in _calls(query)):
        return False
    for clause in ("target_list", "group_clause", "having_clause", "sort_clause", "distinct_clause", "limit_count", "limit_offset"):
        inner.ClearField(clause)
    inner.limit_option = pg.LIMIT_OPTION_DEFAULT

    def partial(value: pg.Node) -> int:
        inner.target_list.add().res_target.val.CopyFrom(value)
        return len(inner.target_list)

    groups = group_expressions(query)
    for item in groups:
        parts = names(item.column_ref.fields)
        if len(parts) == 1 and parts[0] in output_names and not column_of(item, anchor):
            if not same(item, output_column(query, output_names.index(parts[0]))[0]):
                return False  # an output name, unless another table has such a column
        inner.group_clause.append(expression(str(number := partial(item))))
        outer.group_clause.append(expression(f"{ROWS}0.c{number}"))

    def merge(node: pg.Node) -> bool:
        """Make an expression use the shards' results."""
        column = column_of(node, anchor)
        for number, item in enumerate(groups, 1):
            if same(node, item) or (column and column == column_of(item, anchor)):
                node.CopyFrom(expression(f"{ROWS}0.c{number}"))
                return True
        if _is_aggregate(node.func_call, schema) if node.HasField("func_call") else False:
            return _merge_aggregate(node, anchor, partial)
        return not node.HasField("column_ref") and all(merge(child) for child in _child_nodes(node))

    outer.target_list.extend(query.target_list)
    for target, name in zip(outer.target_list, output_names, strict=True):
        target.res_target.name = name
    if query.HasField("having_clause"):
        outer.having_clause.CopyFrom(query.having_clause)
    parts_to_merge = [*(target.res_target.val for target in outer.target_list), *([outer.having_clause] * query.HasField("having_clause"))]
    for order in outer.sort_clause:
        if position := _output_position(order.sort_by.node, output_names):
            order.sort_by.node.CopyFrom(expression(str(position)))
        else:
            parts_to_merge.append(order.sort_by.node)
    return all(merge(part) for part in parts_to_merge) and bool(inner.target_list)


def _child_nodes(node: pg.Node) -> list[pg.Node]:
    """The nearest expressions inside a node."""
    found, pending = [], list(children(node))
    while pending:
        if isinstance(child := pending.pop(), pg.Node):
            found.append(child)
        else:
            pending.extend(children(child))
    return found


def _merge_aggregate(node: pg.Node, anchor: TableUse, partial: Callable[[pg.Node], int]) -> bool:
    call = node.func_call
    *qualifier, function = names(call.funcname)
    argument = column_of(call.args[0], anchor) if len(call.args) == 1 else ""
    disjoint = argument == anchor.table.key or (argument,) == anchor.table.declared_primary_key  # no value is on two shards
    if qualifier not in ([], ["pg_catalog"]) or call.agg_order or (call.agg_distinct and not disjoint):
        return False

    def column(name: str) -> int:
        call.funcname[-1].string.sval = name
        return partial(node)

    if function == "count":
        merged = f"coalesce(pg_catalog.sum(c{column(function)}), 0)::pg_catalog.int8"
    elif function == "sum":
        merged = f"pg_catalog.sum(c{(number := column(function))})::{TYPE}{number}"
    elif function in _MERGED_BY_THEMSELVES:
        merged = f"{identifier(function)}(c{column(function)})"
    elif function == "avg" and anchor.table.columns.get(argument) in _EXACT_SUMS:
        merged = f"pg_catalog.sum(c{column('sum')}) / pg_catalog.sum(c{column('count')})"
    else:
        return False
    node.CopyFrom(expression(merged))
    return True
