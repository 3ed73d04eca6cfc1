"""Reads a migration's SQL script."""

import re
from typing import Final, Literal

from postgast import pg_query_pb2 as pg

from agent.database.admin.cluster import AdminError
from agent.database.sql import syntax
from agent.database.sql.analysis import Analysis
from agent.database.sql.ddl import ROLE_STATEMENTS
from agent.database.sql.errors import SqlError
from agent.database.sql.plan import SCHEMA_CHANGE
from agent.database.sql.planner import plan_statement
from agent.database.sql.shard_map import Schema, ShardMap, Table

# pg_dump's preamble.
_PSQL_GUARDS: Final = re.compile(r"^\\(un)?restrict \w+\r?$", re.MULTILINE)
_CLEARS_SEARCH_PATH: Final = b"SELECT pg_catalog.set_config('search_path', '', false)"
_IGNORED_SETTINGS: Final = re.compile(
    r"\w+_timeout|client_\w+|standard_conforming_strings|check_function_bodies|xmloption|row_security|default_table\w+"
)


def _statements(script: str) -> list[bytes]:
    try:
        statements = syntax.split(script.encode())
    except SqlError as error:
        if "P" not in error.fields:
            raise
        line = script.count("\n", 0, int(error.fields["P"])) + 1
        raise AdminError(f"line {line}: {error.message}") from None
    if not statements:
        raise AdminError("the file contains no statements")
    return statements


def migration_statements(script: str) -> list[bytes]:
    statements = []
    for sql in _statements(_PSQL_GUARDS.sub("", script)):
        node = syntax.parse(sql).stmts[0].stmt
        wraps_script = node.transaction_stmt.kind in (pg.TRANS_STMT_BEGIN, pg.TRANS_STMT_START, pg.TRANS_STMT_COMMIT)
        if not (wraps_script or sql.endswith(_CLEARS_SEARCH_PATH) or _IGNORED_SETTINGS.fullmatch(node.variable_set_stmt.name)):
            statements.append(sql)
    return statements


def step_kind(sql: bytes, shard_map: ShardMap) -> Literal["schema", "data", "home data"]:
    """Every shard runs a `data` statement. The home shard runs `home data`, and passes on its changes to reference tables."""
    node = syntax.parse(sql).stmts[0].stmt
    kind = syntax.kind_of(node)
    try:
        if kind in ("insert_stmt", "update_stmt", "delete_stmt"):
            return _data_kind(node, shard_map.schema)
        if kind == "truncate_stmt":
            return "data"
        if node.index_stmt.concurrent or node.drop_stmt.concurrent:
            raise AdminError("a migration runs in a transaction, so remove CONCURRENTLY")
        plan = plan_statement(sql, shard_map)
        if plan.kind == SCHEMA_CHANGE and kind not in ROLE_STATEMENTS:
            return "schema"
        if kind == "do_stmt" and not plan.pin:
            return "home data"
        raise AdminError("a migration cannot contain this statement")
    except AdminError as error:
        raise AdminError(f"{error}: {sql.decode().strip()[:200]}") from None


def _data_kind(node: pg.Node, schema: Schema) -> Literal["data", "home data"]:
    """Each shard runs the statement on its own rows, so it must not depend on another shard's."""
    statement = getattr(node, syntax.kind_of(node))
    if syntax.find(node, pg.WithClause):
        raise AdminError("a migration cannot use WITH")
    target = schema.tables.get(statement.relation.relname, Table({}))
    other_relations = [table for table in syntax.find(node, pg.RangeVar) if table != statement.relation]
    others = [schema.tables.get(table.relname, Table({})) for table in other_relations]
    called = [syntax.names(call.funcname)[-1] for call in syntax.find(node, pg.FuncCall)]
    routines = schema.usage(routines=called)
    others += [schema.tables[name] for name in routines.relations if name in schema.tables]
    if any(table.relname in schema.views for table in syntax.find(node, pg.RangeVar)):
        raise AdminError("a migration cannot use the rows of a view of sharded tables")
    if any(other.key or (target.key and not other.reference) for other in others):
        raise AdminError("a migration cannot read rows that may be on another shard")
    if target.key and Analysis(node, schema).system_columns:
        raise AdminError("unrelated rows of a sharded table can have equal system columns, so use the primary key")
    updated_columns = [item.res_target.name for item in node.update_stmt.target_list]
    if target.key and (node.HasField("insert_stmt") or target.key in updated_columns):
        raise AdminError("insert sharded rows through the router, and do not change their keys")
    return "data" if target.key else "home data"
