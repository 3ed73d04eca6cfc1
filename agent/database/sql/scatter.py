"""Splits a statement into one query that every shard runs on its own rows, and a query that merges their results."""

from collections.abc import Callable, Sequence
from typing import Final

from google.protobuf.message import Message
from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis, TableUse
from agent.database.sql.division import UNSPLITTABLE, has_distinct_on, is_aggregate, output_calls, outputs_of, rows_are_independent
from agent.database.sql.quoting import identifier
from agent.database.sql.rewrite import column_of
from agent.database.sql.shard_map import Schema
from agent.database.sql.syntax import children, expression, find, group_expressions, kind_of, names, output_column, same, select

ROWS: Final = "pilotfish_rows_"
"""With a number, the placeholder for gathered rows. Their columns are called c1, c2 and so on."""
TYPE: Final = "pilotfish_type_"
"""With a number, the placeholder for the type of that column."""
_MERGED_BY_THEMSELVES: Final = ("min", "max", "bool_and", "bool_or", "every", "bit_and", "bit_or")
_EXACT_SUMS: Final = ("int2", "int4", "int8", "numeric", "float8")


def anchor_of(node: pg.Node, analysis: Analysis, schema: Schema) -> TableUse | None:
    """The table by whose rows the statement divides among the shards, if each has all the other rows that it needs."""
    anchor, colocated = analysis.colocated()
    others = [use for use in analysis.uses if use is not anchor]
    if analysis.catalogs or node.select_stmt.HasField("into_clause") or has_unrepeatable_part(node, schema):
        return None
    if any(use.written or not (use.table.reference or use in colocated) for use in others):
        return None
    if anchor is not None and anchor.origin is not None:  # a subquery
        if analysis.locks_rows:
            return None
        if _inherits_order(node.select_stmt, anchor, schema):
            return None
    reads_references = any(use.table.reference for use in others)
    if analysis.locks_rows and reads_references and not _locks_only(node, anchor):
        return None
    return anchor


def _inherits_order(query: pg.SelectStmt, anchor: TableUse, schema: Schema) -> bool:
    """Whether one server would return the rows in the order of a subquery. Applications rely on that, although SQL does not promise it."""
    if query.sort_clause or any(is_aggregate(call, schema) for call in output_calls(query)):
        return False
    while anchor.origin is not None and anchor.origin.dividing_query is not None:
        if anchor.origin.dividing_query.sort_clause:
            return True
        anchor = anchor.origin.source
    return False


def _locks_only(node: pg.Node, use: TableUse | None) -> bool:
    """Whether `FOR UPDATE OF` or its like limits the statement's row locks to this table of its FROM clause."""
    clauses = [item.locking_clause for item in node.select_stmt.locking_clause]
    if use is None or len(clauses) != len(find(node, pg.LockingClause)):
        return False
    return all({table.range_var.relname for table in clause.locked_rels} == {use.alias} for clause in clauses)


def _rows_are_independent(query: pg.SelectStmt, anchor: TableUse, schema: Schema) -> bool:
    return rows_are_independent(query, (anchor.alias, anchor.table.key), schema)


def concatenates(node: pg.Node, analysis: Analysis, schema: Schema) -> bool:
    """Whether the statement's result is that of each shard in turn, up to its LIMIT."""
    anchor = anchor_of(node, analysis, schema)
    if anchor is None or kind_of(node) not in ("select_stmt", "update_stmt", "delete_stmt"):
        return False
    if kind_of(node) != "select_stmt":
        return True
    query = node.select_stmt
    ordered = query.sort_clause or query.distinct_clause or query.HasField("limit_offset")
    return not ordered and _rows_are_independent(query, anchor, schema)


def calls_unstable(node: Message, schema: Schema) -> bool:
    return any(schema.is_unstable(names(call.funcname)[-1]) for call in find(node, pg.FuncCall))


def has_unrepeatable_part(node: pg.Node, schema: Schema) -> bool:
    """Whether a subquery or FROM item, which one server may evaluate once, could give each shard other rows."""
    root = getattr(node, kind_of(node))
    links = find(root, pg.SubLink)
    existence_tests = [link.subselect.select_stmt for link in links if link.sub_link_type == pg.EXISTS_SUBLINK]
    for query in find(root, pg.SelectStmt):
        if query is root:
            continue
        if calls_unstable(query, schema):
            return True
        if query not in existence_tests and _picks_arbitrary_rows(query, schema, ties_matter=kind_of(node) == "select_stmt"):
            return True
    if any(calls_unstable(function, schema) for function in find(root, pg.RangeFunction)):
        return True
    sampled = [sample.relation.range_var.relname for sample in find(root, pg.RangeTableSample)]
    return len(schema.sharded_among(sampled)) < len(sampled)


def _picks_arbitrary_rows(query: pg.SelectStmt, schema: Schema, ties_matter: bool) -> bool:
    """Whether an uncorrelated LIMIT depends on the order in which a copy of a reference table stores its rows."""
    if not (query.HasField("limit_count") or query.HasField("limit_offset")):
        return False
    tables = [table for item in query.from_clause for table in find(item, pg.RangeVar)]
    if not tables or schema.sharded_among(table.relname for table in tables):
        return False
    aliases = {table.alias.aliasname or table.relname for table in tables}
    tested = [names(column.fields) for column in find(query.where_clause, pg.ColumnRef)]
    qualifiers = {parts[-2] for parts in tested if len(parts) > 1}
    if not qualifiers <= aliases:
        return False  # one server also evaluates it for each outer row
    if not query.sort_clause:
        return True
    sorted_by = [names(order.sort_by.node.column_ref.fields) for order in query.sort_clause]
    ordered_by = {parts[-1] for parts in sorted_by if parts}
    keys = [schema.tables[table.relname].primary_key for table in tables if table.relname in schema.tables]
    return ties_matter and not all(key and ordered_by.issuperset(key) for key in keys)


def split(
    query: pg.SelectStmt, anchor: TableUse, output_names: Sequence[str], schema: Schema
) -> tuple[str, pg.SelectStmt, pg.SelectStmt] | None:
    """The strategy, the shards' query and the merging query."""
    if query.limit_option == pg.LIMIT_OPTION_WITH_TIES:
        return None
    if any(find(part, pg.SubLink) or find(part, pg.FuncCall) for part in (query.limit_count, query.limit_offset)):
        return None
    if query.sort_clause and any(_returns_set(target, schema) for target in query.target_list):
        return None  # sorting again would shuffle the values of one row
    inner = pg.SelectStmt()
    inner.CopyFrom(query)
    outer = select(f"SELECT FROM {ROWS}0")
    if not has_distinct_on(query):
        outer.distinct_clause.extend(query.distinct_clause)
    outer.sort_clause.extend(query.sort_clause)
    outer.limit_option = query.limit_option
    for clause in ("limit_count", "limit_offset"):
        if query.HasField(clause):
            getattr(outer, clause).CopyFrom(getattr(query, clause))
    if _rows_are_independent(query, anchor, schema):
        _split_rows(inner, outer, output_names)
        _limit_shards(inner, outer)
        return "top-N" if query.HasField("limit_count") else "merged rows", inner, outer
    if _AggregateSplit(query, inner, anchor, schema).build(outer, output_names):
        return "partial aggregates", inner, outer
    return None


def _returns_set(node: pg.Node, schema: Schema) -> bool:
    """Whether an output calls a set-returning function that may run on any shard."""
    if node.HasField("func_call"):
        name = names(node.func_call.funcname)[-1]
        if name in schema.volatile and not schema.is_unstable(name) and name not in schema.keyed_routines:
            return True
    return not node.HasField("sub_link") and any(_returns_set(child, schema) for child in _child_nodes(node))


def _output_position(item: pg.Node, output_names: Sequence[str]) -> int:
    """The output column that an ORDER BY item names, counted from 1, or 0."""
    parts = names(item.column_ref.fields)
    if len(parts) == 1 and parts[0] in output_names:
        return output_names.index(parts[0]) + 1
    return int(item.a_const.ival.ival)


def _split_rows(inner: pg.SelectStmt, outer: pg.SelectStmt, output_names: Sequence[str]) -> None:
    """Make the shards also return the values that the merging query sorts by."""
    width = len(output_names)
    for number, name in enumerate(output_names, 1):
        outer.target_list.add().res_target.CopyFrom(pg.ResTarget(name=name, val=expression(f"c{number}")))
    for order, own in zip(outer.sort_clause, inner.sort_clause, strict=True):
        item = order.sort_by.node
        position = _output_position(item, output_names)
        if not position:
            inner.target_list.add().res_target.CopyFrom(pg.ResTarget(name=f"pilotfish_order_{width}", val=item))
            width += 1
            position = width
        if not has_distinct_on(inner):  # whose expressions must stay those of ORDER BY
            own.sort_by.node.CopyFrom(expression(str(position)))
        item.CopyFrom(expression(f"{ROWS}0.c{position}"))
    if outer.distinct_clause and width > len(output_names):
        # The added values repeat outputs, but DISTINCT could not be ordered by them.
        outer.ClearField("distinct_clause")
        outer.group_clause.extend(expression(f"{ROWS}0.c{number}") for number in range(1, width + 1))


def _limit_shards(inner: pg.SelectStmt, outer: pg.SelectStmt) -> None:
    """Each shard returns its first LIMIT + OFFSET rows. Without a LIMIT, it need not sort them."""
    inner.ClearField("limit_offset")
    if not outer.HasField("limit_count"):
        inner.limit_option = pg.LIMIT_OPTION_DEFAULT
        if not has_distinct_on(inner):
            inner.ClearField("sort_clause")
    elif outer.HasField("limit_offset"):
        # The sum is numeric and capped, because drivers send the largest bigint to mean "no limit".
        total = expression(f"least($1::int8::numeric + coalesce($2::int8, 0), {2**63 - 1})")
        for node in [node for node in find(total, pg.Node) if node.param_ref.number]:
            node.CopyFrom(outer.limit_count if node.param_ref.number == 1 else outer.limit_offset)
        inner.limit_count.CopyFrom(total)


class _AggregateSplit:
    """Makes the shards' query, `inner`, return groups and partial aggregates, and the merging query combine them."""

    def __init__(self, query: pg.SelectStmt, inner: pg.SelectStmt, anchor: TableUse, schema: Schema) -> None:
        self._query = query
        self._inner = inner
        self._anchor = anchor
        self._schema = schema
        self._groups = group_expressions(query)

    def build(self, outer: pg.SelectStmt, output_names: Sequence[str]) -> bool:
        """Returns False if the query cannot be split exactly."""
        query, inner = self._query, self._inner
        parts = [*outputs_of(query), *query.group_clause]
        if any(find(part, kind) for part in parts for kind in (*UNSPLITTABLE, pg.SubLink, pg.A_Star)):
            return False
        if has_distinct_on(query) or any(call.HasField("over") for call in output_calls(query)):
            return False
        for clause in ("target_list", "group_clause", "having_clause", "sort_clause", "distinct_clause", "limit_count", "limit_offset"):
            inner.ClearField(clause)
        inner.limit_option = pg.LIMIT_OPTION_DEFAULT
        for item in self._groups:
            if self._may_name_an_output(item, output_names):
                return False
            number = self._add_partial(item)
            inner.group_clause.append(expression(str(number)))
            outer.group_clause.append(expression(f"{ROWS}0.c{number}"))
        return all(map(self._merge, self._merging_expressions(outer, output_names))) and bool(inner.target_list)

    def _may_name_an_output(self, item: pg.Node, output_names: Sequence[str]) -> bool:
        """A name in GROUP BY is that of an output, unless a table has such a column."""
        parts = names(item.column_ref.fields)
        if len(parts) != 1 or parts[0] not in output_names or column_of(item, self._anchor):
            return False
        [output] = output_column(self._query, output_names.index(parts[0]))
        return not same(item, output)

    def _merging_expressions(self, outer: pg.SelectStmt, output_names: Sequence[str]) -> list[pg.Node]:
        """Give the merging query the original outputs and HAVING, and return its expressions that still use the tables."""
        outer.target_list.extend(self._query.target_list)
        for target, name in zip(outer.target_list, output_names, strict=True):
            target.res_target.name = name
        expressions = [target.res_target.val for target in outer.target_list]
        if self._query.HasField("having_clause"):
            outer.having_clause.CopyFrom(self._query.having_clause)
            expressions.append(outer.having_clause)
        for order in outer.sort_clause:
            if position := _output_position(order.sort_by.node, output_names):
                order.sort_by.node.CopyFrom(expression(str(position)))
            else:
                expressions.append(order.sort_by.node)
        return expressions

    def _add_partial(self, value: pg.Node) -> int:
        """Make the shards return a value. Returns its column number."""
        for number, target in enumerate(self._inner.target_list, 1):
            if same(target.res_target.val, value) and not calls_unstable(value, self._schema):
                return number  # with DISTINCT, ORDER BY must repeat an output exactly
        self._inner.target_list.add().res_target.val.CopyFrom(value)
        return len(self._inner.target_list)

    def _merge(self, node: pg.Node) -> bool:
        """Make an expression use the shards' results."""
        column = column_of(node, self._anchor)
        for number, item in enumerate(self._groups, 1):
            if same(node, item) or (column and column == column_of(item, self._anchor)):
                node.CopyFrom(expression(f"{ROWS}0.c{number}"))
                return True
        if node.HasField("func_call") and is_aggregate(node.func_call, self._schema):
            return _merge_aggregate(node, self._anchor, self._add_partial)
        return not node.HasField("column_ref") and all(map(self._merge, _child_nodes(node)))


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
        number = column(function)
        merged = f"pg_catalog.sum(c{number})::{TYPE}{number}"
    elif function in _MERGED_BY_THEMSELVES:
        merged = f"{identifier(function)}(c{column(function)})"
    elif function == "avg" and anchor.table.columns.get(argument) in _EXACT_SUMS:
        merged = f"pg_catalog.sum(c{column('sum')}) / pg_catalog.sum(c{column('count')})"
    else:
        return False
    node.CopyFrom(expression(merged))
    return True
