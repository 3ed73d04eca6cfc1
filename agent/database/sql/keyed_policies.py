"""Proves that a sharded table's policies use only the sharded rows that have the key of the row that they check."""

from typing import Final

import msgspec
from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis
from agent.database.sql.calls import Call, Procedure
from agent.database.sql.errors import SqlError
from agent.database.sql.quoting import identifier
from agent.database.sql.shard_map import Schema
from agent.database.sql.syntax import add_condition, expression, find, names, parse

_CONDITIONS: Final = t"""SELECT coalesce(pg_catalog.json_agg(ARRAY[name, pg_catalog.pg_get_expr(condition, relid)]), '[]')
    FROM pilotfish.distributed() JOIN pg_catalog.pg_policy ON polrelid = relid,
    LATERAL (VALUES (polqual), (polwithcheck)) conditions (condition) WHERE key <> '' AND condition::text LIKE '%{{SUBLINK%'"""


def tables_with_policies_beyond_key(schema: Schema, home: str) -> Procedure[set[str]]:
    """The sharded tables that have a policy which may need the sharded rows of another key."""
    document = yield Call(home, _CONDITIONS)
    conditions = msgspec.json.decode(document or b"[]", type=list[tuple[str, str]])
    return {name for name, condition in conditions if not stays_within_key(name, condition, schema)}


def stays_within_key(table: str, condition: str, schema: Schema) -> bool:
    try:
        statement = parse(f"SELECT FROM {identifier('public', table)} WHERE {condition}".encode()).stmts[0].stmt
        _remove_casts_to_text(statement)
        _correlate(statement.select_stmt.where_clause, table, schema)
        analysis = Analysis(statement, schema)
    except SqlError:
        return False
    _, colocated = analysis.colocated()
    return all(use in colocated for use in analysis.uses if use.table.key)


def _remove_casts_to_text(statement: pg.Node) -> None:
    """PostgreSQL prints a comparison of varchar columns with casts. Keys of one family are equal if their texts are."""
    for node in find(statement, pg.Node):
        cast = node.type_cast
        if cast.arg.HasField("column_ref") and names(cast.type_name.names) == ["text"] and not cast.type_name.array_bounds:
            column = pg.Node()
            column.CopyFrom(cast.arg)
            node.CopyFrom(column)


def _correlate(test: pg.Node, table: str, schema: Schema) -> None:
    """Make `key IN (SELECT column ...)` state that it needs only the rows in which the column equals the key."""
    if test.bool_expr.boolop in (pg.AND_EXPR, pg.OR_EXPR):  # under NOT, a NULL from another shard would matter
        for branch in test.bool_expr.args:
            _correlate(branch, table, schema)
    link = test.sub_link
    key = schema.tables[table].key
    is_membership = link.sub_link_type == pg.ANY_SUBLINK and names(link.oper_name) in ([], ["="])
    if not is_membership or names(link.testexpr.column_ref.fields) != [key]:
        return
    query = link.subselect.select_stmt
    clauses = {field.name for field, _ in query.ListFields()}
    if clauses <= {"target_list", "from_clause", "where_clause", "limit_option", "op"} and len(query.target_list) == 1:
        equality = expression(f"NULL = {identifier(table, key)}")
        equality.a_expr.lexpr.CopyFrom(query.target_list[0].res_target.val)
        add_condition(query.where_clause, equality)
