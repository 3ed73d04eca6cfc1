"""Finds the writes that need the barrier of `agent.database.cross_shard`, and adds it to them."""

from typing import Final

from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis
from agent.database.sql.syntax import add_condition, conjuncts, expression, kind_of, names, select

OWN_ROWS: Final = "pilotfish_own_rows"
"""The placeholder for the packed rows of the sources on the shard that runs a write."""
_DATA_STATEMENTS: Final = ("select_stmt", "insert_stmt", "update_stmt", "delete_stmt", "merge_stmt")
_MAY_WRITE: Final = "(SELECT may_write FROM pilotfish_barriers)"
_BARRIERS: Final = f"""WITH pilotfish_barriers (may_write) AS MATERIALIZED (
    SELECT CASE WHEN NOT pilotfish.pass_barrier(1) THEN false
        WHEN (SELECT pg_catalog.count(pilotfish.send_row(number || packed)) FROM {OWN_ROWS} own (number, packed)) >= 0
        THEN pilotfish.pass_barrier(2) END
) SELECT"""


def add_barrier(write: pg.Node, has_sources: bool = False) -> None:
    """The condition is a subquery, so that the server evaluates it once, before it reads the table."""
    statement = getattr(write, kind_of(write))
    if has_sources:
        statement.with_clause.ctes.insert(0, select(_BARRIERS).with_clause.ctes[0])
    may_write = _MAY_WRITE if has_sources else "(SELECT pilotfish.pass_barrier(1))"
    for part in _parts(write):
        for condition in _conditions(part):
            add_condition(condition, expression(may_write))
        if kind_of(part) == "insert_stmt":
            query = part.insert_stmt.select_stmt.select_stmt
            query.limit_count.CopyFrom(expression(f"CASE WHEN NOT {may_write} THEN 0 END"))
            query.limit_option = pg.LIMIT_OPTION_COUNT


def must_wait(node: pg.Node, analysis: Analysis) -> bool:
    """Whether a statement with sources also reads a table that it writes, in its own snapshot, and can take the barrier."""
    if kind_of(node) not in _DATA_STATEMENTS or node.select_stmt.HasField("into_clause"):
        return False
    written = {use.node.relname for use in analysis.uses if use.written}
    rereads = any(use.node.relname in written and not use.written for use in analysis.uses)
    changes_rows = any(kind_of(part) not in ("select_stmt", "insert_stmt") for part in _parts(node))
    return (changes_rows or rereads) and all(map(_can_be_dismissed, _parts(node)))


def _can_be_dismissed(part: pg.Node) -> bool:
    if kind_of(part) == "insert_stmt":
        query = part.insert_stmt.select_stmt.select_stmt
        return part.insert_stmt.HasField("select_stmt") and not (query.values_lists or query.HasField("limit_count"))
    return not any(condition.HasField("current_of_expr") for condition in _conditions(part))


def _parts(node: pg.Node) -> list[pg.Node]:
    """The statement, and the writes inside its WITH."""
    queries = [item.common_table_expr.ctequery for item in getattr(node, kind_of(node)).with_clause.ctes]
    return [node, *(query for query in queries if kind_of(query) != "select_stmt")]


def _conditions(part: pg.Node) -> list[pg.Node]:
    match kind_of(part):
        case "merge_stmt":
            return [clause.merge_when_clause.condition for clause in part.merge_stmt.merge_when_clauses]
        case "update_stmt" | "delete_stmt":
            return [getattr(part, kind_of(part)).where_clause]
        case "select_stmt" if part.select_stmt.target_list:  # a UNION or VALUES has no WHERE
            return [part.select_stmt.where_clause]
    return []


def shared_rows(token: str) -> bytes:
    """A set-returning expression for a source's rows. It depends on the barriers, since the server may evaluate it before the condition."""
    return f"pilotfish.shared_rows('{token}', {_MAY_WRITE})".encode()


def needs_barrier(node: pg.Node, analysis: Analysis) -> bool:
    """Whether a statement that each shard runs on its own rows is a write that may change rows on more than one."""
    if kind_of(node) not in ("update_stmt", "delete_stmt"):
        return False
    where = getattr(node, kind_of(node)).where_clause
    if where.HasField("current_of_expr"):
        return False
    if len(analysis.uses) > 1:
        return True
    primary_key = analysis.uses[0].table.declared_primary_key
    fixed = {_fixed_column(test) for test in conjuncts(where)}
    return not (primary_key and fixed.issuperset(primary_key))


def _fixed_column(test: pg.Node) -> str:
    """The column in `COLUMN = VALUE`, or an empty string."""
    comparison = test.a_expr
    if comparison.kind != pg.AEXPR_OP or names(comparison.name) != ["="]:
        return ""
    value = comparison.rexpr.type_cast.arg if comparison.rexpr.HasField("type_cast") else comparison.rexpr
    column = names(comparison.lexpr.column_ref.fields)
    return column[-1] if column and kind_of(value) in ("a_const", "param_ref") else ""
