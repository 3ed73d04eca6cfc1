"""Queries that show whether a statement would have read the same reference rows on another shard."""

from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis
from agent.database.sql.quoting import identifier
from agent.database.sql.scatter import calls_unstable
from agent.database.sql.shard_map import Schema
from agent.database.sql.syntax import kind_of, parse, select, statement_sql


def whole_table_query(table: str) -> bytes:
    row_hash = 'pg_catalog.hashtextextended("?"::pg_catalog.text COLLATE "C", 0)'
    return f'SELECT pg_catalog.sum({row_hash}) FROM {identifier("public", table)} "?"'.encode()


def narrow_query(sql: bytes, schema: Schema) -> bytes | None:
    """A query without side effects that reads what the statement has read. Empty if that is nothing, and None if there is no such query.

    The rows that a write has changed need no query, because each copy detects a conflict on those itself.
    """
    node = parse(sql).stmts[0].stmt
    root = getattr(node, kind_of(node))
    analysis = Analysis(node, schema)
    if analysis.catalogs or analysis.writes_inside_with or not all(use.table.reference for use in analysis.uses):
        return None
    if isinstance(root, pg.SelectStmt):
        root.ClearField("locking_clause")
        return None if calls_unstable(root, schema) or root.HasField("into_clause") else statement_sql(node)
    if len(analysis.uses) != 1 or _runs_code_on_tables(analysis, schema):
        return None
    if isinstance(root, pg.InsertStmt):
        return None if root.on_conflict_clause.action == pg.ONCONFLICT_NOTHING else b""
    if isinstance(root, pg.UpdateStmt | pg.DeleteStmt):
        return _matching_rows(root, schema)
    return None


def _runs_code_on_tables(analysis: Analysis, schema: Schema) -> bool:
    called = [call.funcname[-1].string.sval for call in analysis.calls]
    usage = schema.usage([use.node.relname for use in analysis.uses], called)
    return "dynamic" in usage.traits or not usage.relations.isdisjoint(schema.tables)


def _matching_rows(write: pg.UpdateStmt | pg.DeleteStmt, schema: Schema) -> bytes | None:
    joined = write.from_clause if isinstance(write, pg.UpdateStmt) else write.using_clause
    condition = write.where_clause
    if joined or write.HasField("with_clause") or condition.HasField("current_of_expr") or calls_unstable(condition, schema):
        return None
    query = select("SELECT pg_catalog.count(*)")
    query.from_clause.append(pg.Node(range_var=write.relation))
    if kind_of(condition):
        query.where_clause.CopyFrom(condition)
    return statement_sql(pg.Node(select_stmt=query))
