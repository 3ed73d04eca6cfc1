"""Turns a plain SQL script into the steps of a migration."""

import re
from collections.abc import Mapping
from typing import Final, Literal

from msgspec import Struct
from postgast import pg_query_pb2 as pg

from agent.core.sql import syntax
from agent.core.sql.errors import SqlError
from agent.core.sql.quoting import identifier
from agent.database.admin.cluster import AdminError
from agent.database.config import DatabaseTable

_SCHEMA_STATEMENTS: Final = {
    *("create_stmt", "alter_table_stmt", "index_stmt", "drop_stmt", "rename_stmt", "comment_stmt", "view_stmt", "create_stats_stmt"),
    *("create_seq_stmt", "alter_seq_stmt", "create_enum_stmt", "alter_enum_stmt", "create_domain_stmt", "alter_domain_stmt"),
    *("composite_type_stmt", "create_range_stmt", "define_stmt", "create_extension_stmt", "alter_extension_stmt"),
    *("create_function_stmt", "alter_function_stmt", "create_trig_stmt", "grant_stmt", "alter_owner_stmt"),
}
# pg_dump's preamble.
_PSQL_GUARDS: Final = re.compile(r"^\\(un)?restrict \w+\r?$", re.MULTILINE)
_CLEARS_SEARCH_PATH: Final = b"SELECT pg_catalog.set_config('search_path', '', false)"
_IGNORED_SETTINGS: Final = re.compile(
    r"\w+_timeout|client_\w+|standard_conforming_strings|check_function_bodies|xmloption|row_security|default_table\w+"
)


class Step(Struct, frozen=True):
    sql: str
    kind: Literal["schema", "data", "home data"]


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


def migration_steps(script: str, distribution: Mapping[str, DatabaseTable]) -> list[Step]:
    steps = []
    for sql in _statements(_PSQL_GUARDS.sub("", script)):
        tree = syntax.parse(sql)
        node = tree.stmts[0].stmt
        kind = syntax.kind_of(node)
        wraps_script = node.transaction_stmt.kind in (pg.TRANS_STMT_BEGIN, pg.TRANS_STMT_START, pg.TRANS_STMT_COMMIT)
        if wraps_script or sql.endswith(_CLEARS_SEARCH_PATH) or _IGNORED_SETTINGS.fullmatch(node.variable_set_stmt.name):
            continue
        try:
            if kind in _SCHEMA_STATEMENTS:
                steps.append(Step(_schema_sql(sql, tree, distribution).decode(), "schema"))
            elif kind in ("insert_stmt", "update_stmt", "delete_stmt"):
                steps.append(Step(sql.decode(), _data_kind(node, distribution)))
            elif kind == "truncate_stmt":
                steps.append(Step(sql.decode(), "data"))
            else:
                raise AdminError("a migration cannot contain this statement")
        except AdminError as error:
            raise AdminError(f"{error}: {sql.decode().strip()[:200]}") from None
    return steps


def _schema_sql(sql: bytes, tree: pg.ParseResult, distribution: Mapping[str, DatabaseTable]) -> bytes:
    node = tree.stmts[0].stmt
    rename = node.rename_stmt
    if rename.rename_type == pg.OBJECT_TABLE:
        if any(distribution.get(name, DatabaseTable()) != DatabaseTable() for name in (rename.relation.relname, rename.newname)):
            raise AdminError("sharded and reference tables cannot be renamed")
    if node.index_stmt.concurrent or node.drop_stmt.concurrent:
        raise AdminError("a migration runs in a transaction, so remove CONCURRENTLY")
    altered = node.alter_table_stmt.relation
    if distribution.get(altered.relname, DatabaseTable()).key and not altered.inh:
        altered.inh = True  # pg_dump writes ONLY, which would skip the partitions
        return syntax.deparse(tree)
    create = node.create_stmt
    if create.HasField("partspec") or create.relation.relpersistence not in ("", "p"):
        raise AdminError("partitioned, temporary and unlogged tables are not supported")
    if key := distribution.get(create.relation.relname, DatabaseTable()).key:
        template = syntax.parse(f"CREATE TABLE t () PARTITION BY HASH ({identifier(key)})".encode())
        create.ClearField("options")  # a partitioned table has no storage parameters
        create.partspec.CopyFrom(template.stmts[0].stmt.create_stmt.partspec)
        return syntax.deparse(tree)
    return sql


def _data_kind(node: pg.Node, distribution: Mapping[str, DatabaseTable]) -> Literal["data", "home data"]:
    """Each shard runs the statement on its own rows, so it must not depend on another shard's."""
    statement = getattr(node, syntax.kind_of(node))
    if syntax.find(node, pg.WithClause):
        raise AdminError("a migration cannot use WITH")
    target = distribution.get(statement.relation.relname, DatabaseTable())
    others = [distribution.get(table.relname, DatabaseTable()) for table in syntax.find(node, pg.RangeVar) if table != statement.relation]
    everywhere = bool(target.key or target.reference)
    if any(other.key or (everywhere and not other.reference) for other in others):
        raise AdminError("a migration cannot read rows that may be on another shard")
    if target.key and (node.HasField("insert_stmt") or target.key in (item.res_target.name for item in node.update_stmt.target_list)):
        raise AdminError("insert sharded rows through the router, and do not change their keys")
    return "data" if everywhere else "home data"
