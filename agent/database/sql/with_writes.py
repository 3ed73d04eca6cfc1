"""Recognizes the statements whose WITH query is an UPDATE or DELETE that every shard can run on its own rows."""

from typing import NamedTuple

from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis, TableUse
from agent.database.sql.division import subquery_divides
from agent.database.sql.scatter import anchor_of
from agent.database.sql.shard_map import Schema
from agent.database.sql.syntax import find, kind_of


class SpreadWrite(NamedTuple):
    query: pg.CommonTableExpr
    table: TableUse
    """The table that it writes."""
    stays_on_shards: bool
    """The statement inserts the returned rows under the same keys. Otherwise it is a query, which needs them gathered."""


def spread_write(node: pg.Node, analysis: Analysis, schema: Schema) -> SpreadWrite | None:
    """The statement's only WITH query, if it may write to several shards and the rest of the statement allows that."""
    if kind_of(node) not in ("select_stmt", "insert_stmt") or analysis.locks_rows or analysis.catalogs:
        return None
    clause = getattr(node, kind_of(node)).with_clause
    if len(clause.ctes) != 1 or clause.recursive:
        return None
    query = clause.ctes[0].common_table_expr
    if kind_of(query.ctequery) not in ("update_stmt", "delete_stmt"):
        return None
    inner = Analysis(query.ctequery, schema)
    table = anchor_of(query.ctequery, inner, schema)
    if table is None or not table.written or _has_one_key(table):
        return None

    outer_uses = analysis.uses[len(inner.uses) :]  # the analysis visits WITH first
    if kind_of(node) == "select_stmt":
        # The query must not see the write, which other shards have already done.
        reads_other_sharded_rows = any(use.table.key for use in outer_uses)
        has_rows = bool(getattr(query.ctequery, kind_of(query.ctequery)).returning_clause.exprs)
        return SpreadWrite(query, table, stays_on_shards=False) if has_rows and not reads_other_sharded_rows else None
    if len(outer_uses) == 1 and _inserts_under_same_keys(node.insert_stmt, outer_uses[0], analysis, schema):
        return SpreadWrite(query, table, stays_on_shards=True)
    return None


def _has_one_key(table: TableUse) -> bool:
    return table.keys is not None and len(table.keys) == 1 and not table.keys[0].is_array


def _inserts_under_same_keys(insert: pg.InsertStmt, target: TableUse, analysis: Analysis, schema: Schema) -> bool:
    source = insert.select_stmt.select_stmt
    reads_rows_once = len(find(insert.select_stmt, pg.RangeVar)) == 1
    other_parts = (insert.on_conflict_clause, insert.returning_clause)
    if not reads_rows_once or any(find(part, pg.SubLink) for part in other_parts):
        return False
    if len(source.from_clause) != 1 or not source.from_clause[0].HasField("range_var"):
        return False
    returned = analysis.returned_rows_with_key_of(target, written=analysis.uses[0])
    return returned is not None and subquery_divides(source, (returned.alias, returned.table.key), schema)
