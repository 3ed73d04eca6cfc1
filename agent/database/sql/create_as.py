"""Splits CREATE TABLE ... AS over sharded tables into an empty table, which is a schema change, and an INSERT."""

from typing import NamedTuple

from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis
from agent.database.sql.shard_map import Schema
from agent.database.sql.syntax import deparse, parse, statement_sql


class CreateAndFill(NamedTuple):
    create: bytes
    fill: bytes


def as_create_table(node: pg.Node) -> None:
    """Turn SELECT ... INTO into the equivalent CREATE TABLE ... AS."""
    if node.select_stmt.HasField("into_clause"):
        copy = pg.CreateTableAsStmt(query=node, into=node.select_stmt.into_clause, objtype=pg.OBJECT_TABLE)
        copy.query.select_stmt.ClearField("into_clause")
        node.create_table_as_stmt.CopyFrom(copy)


def split_create_as(sql: bytes, schema: Schema) -> CreateAndFill | None:
    """None if the statement is anything else. IF NOT EXISTS and writes inside WITH would not mean the same in two statements."""
    tree = parse(sql)
    as_create_table(tree.stmts[0].stmt)
    statement = tree.stmts[0].stmt.create_table_as_stmt
    if statement.objtype != pg.OBJECT_TABLE or statement.into.skip_data or statement.if_not_exists:
        return None
    analysis = Analysis(statement.query, schema)
    if analysis.writes or not analysis.uses_sharded_rows():
        return None
    insert = parse(b"INSERT INTO target SELECT").stmts[0].stmt
    insert.insert_stmt.relation.schemaname = statement.into.rel.schemaname
    insert.insert_stmt.relation.relname = statement.into.rel.relname
    insert.insert_stmt.select_stmt.CopyFrom(statement.query)
    statement.into.skip_data = True
    return CreateAndFill(deparse(tree), statement_sql(insert))
