"""Restricts the system columns of sharded tables to where they mean what they do on one server.

Each bucket numbers its rows from the start, so a ctid names one row in every bucket. Each server has its own transaction ids and OIDs.
A statement may always return these columns. It may choose rows by them only if something else rules out the other buckets or shards.
"""

from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis, SystemColumn
from agent.database.sql.errors import SqlError, unsupported
from agent.database.sql.plan import MANY_SHARDS, QUERY, Arguments, StatementPlan
from agent.database.sql.syntax import conjuncts, find, kind_of, names, without_cast


def plan_system_columns(plan: StatementPlan, node: pg.Node, analysis: Analysis) -> None:
    """Refuse the statement, or note what `check_system_columns` must find in its keys."""
    columns = [column for column in analysis.system_columns if column.use.table.key]
    if not columns:
        return
    harmless = _returned(node) + _matched_within_bucket(node, analysis, columns)
    for column in columns:
        if column.node in harmless:
            continue
        if column.name == "ctid":
            if column.use.keys is None:
                raise _ambiguous(column.name)
            plan.ctid_keys += column.use.keys
            plan.needs_session = True
        elif _chooses_rows(column):
            plan.one_shard_column = column.name


def check_system_columns(plan: StatementPlan, arguments: Arguments, shard: str, buckets: int) -> None:
    """`shard` is the statement's route."""
    if plan.one_shard_column and shard == MANY_SHARDS:
        raise _ambiguous(plan.one_shard_column)
    if plan.ctid_keys:
        by_bucket = StatementPlan(QUERY)
        by_bucket.keys = plan.ctid_keys
        if len(by_bucket.shards(arguments, tuple(map(str, range(buckets))))) > 1:
            raise _ambiguous("ctid")


def _ambiguous(name: str) -> SqlError:
    hint = "Use the primary key instead, or restrict each use of the table to the same shard key."
    return unsupported(f"unrelated rows of a sharded table can have the same {name}", hint)


def _returned(node: pg.Node) -> list[pg.ColumnRef]:
    """The columns that go to the client as they are."""
    root = getattr(node, kind_of(node))
    if isinstance(root, pg.DeclareCursorStmt | pg.ExplainStmt | pg.CopyStmt) and root.HasField("query"):
        return _returned(root.query)
    outputs: list[pg.Node] = []
    if isinstance(root, pg.InsertStmt | pg.UpdateStmt | pg.DeleteStmt):
        outputs += root.returning_clause.exprs
    elif isinstance(root, pg.SelectStmt) and not (root.distinct_clause or root.group_clause):
        outputs += root.target_list
    return [without_cast(output.res_target.val).column_ref for output in outputs]


def _matched_within_bucket(node: pg.Node, analysis: Analysis, columns: list[SystemColumn]) -> list[pg.ColumnRef]:
    """The columns in comparisons between rows that are joined on the key, or in a test like `(key, ctid) IN (SELECT key, ctid ...)`."""
    _, colocated = analysis.colocated()
    matched = []
    for test in find(node, pg.Node):
        if kind_of(test) not in ("a_expr", "sub_link"):
            continue
        mentioned = find(test, pg.ColumnRef)
        uses = {column.use for column in columns if column.node in mentioned}
        row = {_column_name(item) for item in test.sub_link.testexpr.row_expr.args}
        is_joined = len(uses) > 1 and uses.issubset(colocated)
        names_bucket = "ctid" in row and all(row & {use.table.key, "tableoid"} for use in uses)
        if is_joined or names_bucket:
            matched += mentioned
    return matched


def _chooses_rows(column: SystemColumn) -> bool:
    """Whether a condition tests the column, other than beside the primary key as optimistic locking does."""
    tests = [test for condition, _ in column.use.conditions for test in conjuncts(condition)]
    equalities = [test.a_expr for test in tests if names(test.a_expr.name) == ["="]]
    fixed = {_column_name(side) for equality in equalities for side in (equality.lexpr, equality.rexpr)}
    primary_key = column.use.table.declared_primary_key
    if primary_key and fixed.issuperset(primary_key):
        return False
    return any(column.node in find(test, pg.ColumnRef) for test in tests)


def _column_name(node: pg.Node) -> str:
    return "".join(names(node.column_ref.fields)[-1:])
