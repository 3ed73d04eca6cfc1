"""Keeps GROUP BY valid when a table is replaced with its gathered rows.

GROUP BY a primary key allows the table's other columns, but a subquery has no primary key. So these columns are grouped too.
"""

from collections.abc import Iterator
from typing import Final

from google.protobuf.message import Message
from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis, Scope, TableUse
from agent.database.sql.quoting import identifier
from agent.database.sql.rewrite import column_of
from agent.database.sql.syntax import children, expression, find, group_expressions, names

_WITHOUT_EQUALITY: Final = ("json", "jsonpath", "xml", "point", "line", "lseg", "box", "path", "polygon", "circle")


def keep_grouping(analysis: Analysis, gathered: list[TableUse], aggregates: frozenset[str]) -> None:
    for query, scope in analysis.selects:
        for use in scope.aliases.values():
            if use is not None and use in gathered and use.table.primary_key:
                _group_dependent_columns(query, scope, use, aggregates)


def _group_dependent_columns(query: pg.SelectStmt, scope: Scope, use: TableUse, aggregates: frozenset[str]) -> None:
    grouped = {column_of(item, use) for item in group_expressions(query)}
    if not grouped.issuperset(use.table.primary_key):
        return
    used = [names(column.fields) for part in _outputs(query) for column in find(part, pg.ColumnRef)]
    whole_row = ([""], [use.alias, ""], [use.alias])
    for column, type_name in use.table.columns.items():
        if column in grouped or not any(parts in ([column], [use.alias, column], *whole_row) for parts in used):
            continue
        if type_name.removeprefix("_") in _WITHOUT_EQUALITY:
            _expand_stars(query, scope, use)
            _aggregate_column(query, use, column, aggregates)
        else:
            query.group_clause.append(expression(identifier(use.alias, column)))


def _outputs(query: pg.SelectStmt) -> list[pg.Node]:
    return [*query.target_list, query.having_clause, *query.sort_clause]


def _expand_stars(query: pg.SelectStmt, scope: Scope, use: TableUse) -> None:
    for position in reversed(range(len(query.target_list))):
        parts = names(query.target_list[position].res_target.val.column_ref.fields)
        if parts == [use.alias, ""] or (parts == [""] and len(scope.aliases) == 1):
            del query.target_list[position]
            for column in reversed(use.table.columns):
                target = pg.ResTarget(val=expression(identifier(use.alias, column)))
                query.target_list.insert(position, pg.Node(res_target=target))


def _aggregate_column(query: pg.SelectStmt, use: TableUse, column: str, aggregates: frozenset[str]) -> None:
    """A column that cannot be grouped has one value in each group, so any_value returns it."""
    for item in query.target_list:
        value = item.res_target.val
        while value.HasField("type_cast"):
            value = value.type_cast.arg
        if column_of(value, use) == column:
            item.res_target.name = item.res_target.name or column
    outside = [node for part in _outputs(query) for node in _outside_aggregates(part, aggregates)]
    references = [node for node in outside if column_of(node, use) == column]
    for node in references:
        node.CopyFrom(expression(f"pg_catalog.any_value({identifier(use.alias, column)})"))


def _outside_aggregates(node: Message, aggregates: frozenset[str]) -> Iterator[pg.Node]:
    """The expressions of one query level that no aggregate encloses."""
    if isinstance(node, pg.SelectStmt):
        return
    if isinstance(node, pg.FuncCall) and names(node.funcname)[-1] in aggregates and not node.HasField("over"):
        return
    if isinstance(node, pg.Node):
        yield node
    for child in children(node):
        yield from _outside_aggregates(child, aggregates)
