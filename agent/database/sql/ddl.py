"""Adapts one DDL statement to sharded tables, and to the shards that hold only unused copies of the unsharded ones."""

import re
from collections.abc import Iterable, MutableSequence
from dataclasses import dataclass, field
from itertools import takewhile
from string.templatelib import Template
from typing import Final

from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis
from agent.database.sql.create_as import as_create_table
from agent.database.sql.effects import code_of, words_of
from agent.database.sql.errors import UNSUPPORTED, SqlError, unsupported
from agent.database.sql.quoting import identifier, render, text_array
from agent.database.sql.rewrite import complete_primary_keys
from agent.database.sql.routine_body import alter_table_spans
from agent.database.sql.shard_map import Schema, Table, partition_stem
from agent.database.sql.syntax import deparse, find, kind_of, names, parse

ROLE_STATEMENTS: Final = ("create_role_stmt", "alter_role_stmt", "alter_role_set_stmt", "drop_role_stmt", "grant_role_stmt")
_ABOUT_RELATIONS: Final = (
    *("create_stmt", "alter_table_stmt", "index_stmt", "view_stmt", "create_trig_stmt", "rule_stmt", "create_table_as_stmt", "select_stmt"),
    *("create_policy_stmt", "alter_policy_stmt", "create_stats_stmt", "create_foreign_table_stmt", "import_foreign_schema_stmt", "do_stmt"),
    "comment_stmt",
)
_RELATIONS: Final = (pg.OBJECT_TABLE, pg.OBJECT_VIEW, pg.OBJECT_MATVIEW, pg.OBJECT_FOREIGN_TABLE, pg.OBJECT_TRIGGER, pg.OBJECT_COLUMN)
_IGNORED_COMMANDS: Final = (pg.AT_SetRelOptions, pg.AT_ResetRelOptions, pg.AT_ClusterOn, pg.AT_DropCluster)
_ACTIONS: Final = {"r": "RESTRICT", "c": "CASCADE", "n": "SET NULL", "d": "SET DEFAULT"}
_ATTRIBUTES: Final = {
    pg.CONSTR_ATTR_DEFERRABLE: "DEFERRABLE",
    pg.CONSTR_ATTR_NOT_DEFERRABLE: "NOT DEFERRABLE",
    pg.CONSTR_ATTR_DEFERRED: "INITIALLY DEFERRED",
    pg.CONSTR_ATTR_IMMEDIATE: "INITIALLY IMMEDIATE",
}
_FAR_REACHING_WORDS: Final = ("like", "inherit", "inherits", "partition", "nextval", "currval", "lastval", "security")
_BEYOND_ALTER_TABLE: Final = re.compile(r"\b(create|drop|grant|revoke|comment|execute|rename|schema|alter(?!\s+table))\b", re.IGNORECASE)
_PG_NOTIFY: Final = re.compile(r"(?<![\w.$\"])(pg_catalog\.)?pg_notify(?=\s*\()", re.IGNORECASE)
_NOTIFY: Final = re.compile(r"(;|\b(?:begin|then|else|loop))(\s*)notify\s+(\w+|\"\w+\")\s*(?:,\s*('[^']*'))?\s*;", re.IGNORECASE)


@dataclass(slots=True)
class Ddl:
    home_sql: str
    """Empty if `then` does all the work."""
    other_sql: str
    optional: bool
    """It concerns unsharded relations only, so it may fail on the other shards."""
    mentioned: set[str]
    then: list[Template] = field(default_factory=list)
    """To run on every shard, once new tables have been sharded."""


def adapt(sql: bytes, schema: Schema) -> Ddl:
    """The statements that the home shard and the others run for a client's DDL."""
    tree = parse(sql)
    node = tree.stmts[0].stmt
    kind = kind_of(node)
    text = code_of(node.do_stmt) if kind == "do_stmt" else sql.decode()
    mentioned = words_of(text) & {*schema.distributed, *schema.views}
    ddl = Ddl(sql.decode(), "", optional=_is_about_relations(node) and not mentioned, mentioned=mentioned)
    _check_calls(node, schema)
    _follow_rename(node, schema, ddl)
    before = tree.SerializeToString()
    if kind == "create_stmt" and not (node.create_stmt.if_not_exists and _table(node.create_stmt.relation, schema).distributed):
        _extract_foreign_keys(node.create_stmt.relation, node.create_stmt.table_elts, schema, ddl)
    elif kind == "alter_table_stmt":
        _alter_table(node.alter_table_stmt, schema, ddl)
    elif kind == "view_stmt" and mentioned:
        complete_primary_keys(node.view_stmt.query, Analysis(node.view_stmt.query, schema))
    elif kind == "do_stmt" and mentioned:
        _adapt_block(node.do_stmt, schema)
    elif kind == "index_stmt":
        node.index_stmt.concurrent = False
    elif kind == "drop_stmt":
        node.drop_stmt.concurrent = False
    if tree.SerializeToString() != before:
        is_emptied = kind == "alter_table_stmt" and not node.alter_table_stmt.cmds
        ddl.home_sql = "" if is_emptied else deparse(tree).decode()
    ddl.other_sql = _for_other_shards(tree, schema) or ddl.home_sql
    return ddl


def _adapt_block(block: pg.DoStmt, schema: Schema) -> None:
    """Widen the keys that the ALTER TABLE statements of a PL/pgSQL block add."""
    options = {option.def_elem.defname: option.def_elem.arg.string for option in block.args}
    if "as" not in options or ("language" in options and options["language"].sval != "plpgsql"):
        return
    code = options["as"].sval.encode()
    for start, end in reversed(alter_table_spans(code)):
        if not parse(code[start:end]).stmts[0].stmt.HasField("alter_table_stmt"):
            continue
        inner = adapt(code[start:end], schema)
        if inner.then:
            calls = ["PERFORM" + render(call).removeprefix("SELECT") for call in inner.then]
            code = code[:start] + "; ".join(filter(None, [inner.home_sql, *calls])).encode() + code[end:]
    options["as"].sval = code.decode()


def isolated_tables(node: pg.Node, words: set[str], schema: Schema) -> set[str]:
    """The unsharded tables that a statement with these words changes, if it can change nothing else that a router knows."""
    if any(not words.isdisjoint(known) for known in (schema.distributed, schema.views, schema.routines, _FAR_REACHING_WORDS)):
        return set()
    if {"drop", "cascade"} <= words:
        return set()
    kind = kind_of(node)
    if kind in ("create_stmt", "alter_table_stmt", "index_stmt"):
        return {getattr(node, kind).relation.relname}
    if kind == "do_stmt" and not _BEYOND_ALTER_TABLE.search(code_of(node.do_stmt)):
        return words & schema.tables.keys()
    return set()


def _is_about_relations(node: pg.Node) -> bool:
    """Whether the statement concerns only the tables and views that it names."""
    if kind_of(node) in _ABOUT_RELATIONS:
        return True
    if node.HasField("grant_stmt"):
        return node.grant_stmt.targtype == pg.ACL_TARGET_OBJECT and node.grant_stmt.objtype in _RELATIONS
    object_types = (node.drop_stmt.remove_type, node.rename_stmt.rename_type, node.alter_object_schema_stmt.object_type)
    return any(object_type in _RELATIONS for object_type in object_types)


def _check_calls(node: pg.Node, schema: Schema) -> None:
    """Refuse a statement that runs a function of sharded tables, such as CREATE TABLE AS. PostgreSQL may inline it, past the guards."""
    if not schema.routines or node.HasField("create_function_stmt"):
        return
    for call in find(node, pg.FuncCall):
        name = names(call.funcname)[-1]
        if hidden := schema.sharded_among(schema.usage(routines=[name]).relations):
            raise unsupported(f"{name}() mentions {hidden[0]}, but would see only one shard", "Use INSERT ... SELECT or UPDATE instead.")


def partitioning_hint(error: SqlError) -> str:
    """The remedy for DDL that PostgreSQL refuses because a sharded table is partitioned; otherwise nothing."""
    if error.sqlstate == "42P16" and ("in a primary key" in error.message or "partition key" in error.message):
        return "If this column is a shard key, it is part of the table's primary key, and keeps its type and NOT NULL."
    if error.sqlstate != UNSUPPORTED or "partitioned table" not in error.message:
        return ""
    if "USING INDEX" in error.message:
        return "A sharded table is partitioned. Keep the unique index, which enforces the same rule, or give the constraint its columns."
    if "partitioning columns" in error.message:
        return "A sharded table is partitioned by its shard key. Add that column, or keep the unique values in an unsharded table."
    return ""


def existence_query(node: pg.Node) -> Template | None:
    """For CREATE ... IF NOT EXISTS, a query that returns a row if the statement has nothing to do."""
    if node.create_stmt.if_not_exists or node.index_stmt.if_not_exists:
        relation = node.create_stmt.relation if node.HasField("create_stmt") else node.index_stmt.relation
        schema = t"{relation.schemaname}" if relation.schemaname else t"pg_catalog.current_schema()"
        name = node.index_stmt.idxname or relation.relname
        namespace = t"(SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = {schema:q})"
        return t"SELECT 1 FROM pg_catalog.pg_class WHERE relname = {name} AND relnamespace = {namespace:q}"
    if node.create_extension_stmt.if_not_exists:
        return t"SELECT 1 FROM pg_catalog.pg_extension WHERE extname = {node.create_extension_stmt.extname}"
    if node.create_schema_stmt.if_not_exists:
        return t"SELECT 1 FROM pg_catalog.pg_namespace WHERE nspname = {node.create_schema_stmt.schemaname}"
    return None


def with_partitions(sql: bytes, schema: Schema) -> bytes:
    """TRUNCATE without ONLY on sharded tables, whose rows are in partitions. pg_restore --jobs sends ONLY."""
    tree = parse(sql)
    limited = [relation for relation in find(tree, pg.RangeVar) if not relation.inh and _table(relation, schema).key]
    for relation in limited:
        relation.inh = True
    return deparse(tree) if limited else sql


def named_relations(node: pg.Node) -> list[str]:
    """The quoted names of the existing relations that a statement may change."""
    if kind_of(node) in ("create_stmt", "create_table_as_stmt", "select_stmt"):
        return []
    parts = [[table.schemaname, table.relname] for table in find(node, pg.RangeVar)]
    for item in [*node.drop_stmt.objects, node.comment_stmt.object]:
        if 0 < len(item.list.items) <= 2:
            parts.append(names(item.list.items))
    return [identifier(*filter(None, name)) for name in parts if any(name)]


def _table(relation: pg.RangeVar, schema: Schema) -> Table:
    return schema.tables.get(relation.relname, Table({})) if relation.schemaname in ("", "public") else Table({})


def _quoted(relation: pg.RangeVar) -> str:
    return identifier(*filter(None, (relation.schemaname, relation.relname)))


def register_sql(name: str, key: str) -> Template:
    return t"SELECT pilotfish.register({name}, {key}, {partition_stem(name)})"


def _follow_rename(node: pg.Node, schema: Schema, ddl: Ddl) -> None:
    rename = node.rename_stmt
    table = _table(rename.relation, schema)
    if _table(node.alter_object_schema_stmt.relation, schema).distributed:
        raise unsupported("sharded and reference tables must stay in the schema public", "Leave it there.")
    if table.distributed and rename.rename_type == pg.OBJECT_TABLE:
        ddl.then.append(register_sql(rename.newname, table.key))
    elif table.key and rename.rename_type == pg.OBJECT_COLUMN and rename.subname == table.key:
        raise unsupported(f"table {rename.relation.relname} must keep its shard key {table.key}", "database.tables names it.")


def _alter_table(statement: pg.AlterTableStmt, schema: Schema, ddl: Ddl) -> None:
    """Take out the commands that add keys which need widening, and those that a partitioned table does not have."""
    table = _table(statement.relation, schema)
    statement.relation.inh |= bool(table.key)  # pg_dump writes ONLY, which would skip the partitions
    for position in reversed(range(len(statement.cmds))):
        command = statement.cmds[position].alter_table_cmd
        definition = getattr(command, "def")
        constraint, elements = definition.constraint, [definition]
        adds_primary_key = constraint.contype == pg.CONSTR_PRIMARY and bool(constraint.keys)
        if table.key and adds_primary_key and table.key not in names(constraint.keys):
            ddl.then.insert(0, _add_primary_key_sql(statement.relation, constraint))
            elements.clear()
        elif command.subtype in (pg.AT_AddConstraint, pg.AT_AddColumn) and definition.column_def.colname not in table.columns:
            _extract_foreign_keys(statement.relation, elements, schema, ddl)
        if not elements or (table.key and command.subtype in _IGNORED_COMMANDS):
            del statement.cmds[position]


def _column_list(columns: Iterable[pg.Node]) -> str:
    return f"({', '.join(map(identifier, names(columns)))})"


def _timing(constraint: pg.Constraint) -> list[str]:
    options = []
    if constraint.deferrable:
        options.append("DEFERRABLE")
    if constraint.initdeferred:
        options.append("INITIALLY DEFERRED")
    return options


def _add_primary_key_sql(relation: pg.RangeVar, constraint: pg.Constraint) -> Template:
    options = [f"INCLUDE {_column_list(constraint.including)}"] if constraint.including else []
    options += _timing(constraint)
    columns = text_array(names(constraint.keys))
    return t"SELECT pilotfish.add_primary_key({_quoted(relation)}, {constraint.conname}, {columns:q}, {' '.join(options)})"


def _add_foreign_key_sql(relation: pg.RangeVar, constraint: pg.Constraint, columns: list[str], attributes: str) -> Template:
    actions = (("UPDATE", constraint.fk_upd_action), ("DELETE", constraint.fk_del_action))
    options = [f"ON {event} {_ACTIONS[action]}" for event, action in actions if action in _ACTIONS]
    if constraint.fk_del_set_cols:
        options.append(_column_list(constraint.fk_del_set_cols))
    options += [*_timing(constraint), attributes]
    source = t"{_quoted(relation)}, {constraint.conname}, {text_array(columns):q}"
    target = t"{_quoted(constraint.pktable)}, {text_array(names(constraint.pk_attrs)):q}"
    return t"SELECT pilotfish.add_foreign_key({source:q}, {target:q}, {' '.join(options)})"


def _extract_foreign_keys(relation: pg.RangeVar, elements: MutableSequence[pg.Node], schema: Schema, ddl: Ddl) -> None:
    """Take out the foreign keys to widened primary keys, which need the shard key too."""

    def extract(constraint: pg.Constraint, columns: list[str], attributes: str = "") -> bool:
        if constraint.contype != pg.CONSTR_FOREIGN or not _table(constraint.pktable, schema).widened:
            return False
        ddl.then.append(_add_foreign_key_sql(relation, constraint, columns, attributes))
        return True

    for position in reversed(range(len(elements))):
        column = elements[position].column_def
        for place in reversed(range(len(column.constraints))):
            following = list(takewhile(lambda item: item.constraint.contype in _ATTRIBUTES, column.constraints[place + 1 :]))
            attributes = " ".join(_ATTRIBUTES[item.constraint.contype] for item in following)
            if extract(column.constraints[place].constraint, [column.colname], attributes):
                del column.constraints[place : place + 1 + len(following)]
        if extract(elements[position].constraint, names(elements[position].constraint.fk_attrs)):
            del elements[position]


def _for_other_shards(tree: pg.ParseResult, schema: Schema) -> str:
    """The statement for the other shards if it differs: it copies no rows, and its functions queue their notifications."""
    node = tree.stmts[0].stmt
    as_create_table(node)
    if kind_of(node) == "create_table_as_stmt":
        statement = node.create_table_as_stmt
        is_empty_table = statement.objtype == pg.OBJECT_TABLE and statement.into.skip_data
        if not is_empty_table and Analysis(statement.query, schema).uses_sharded_rows():
            raise unsupported(
                "this table or materialized view cannot be created from a query of sharded tables",
                "Create a table and use INSERT ... SELECT, or create a plain view.",
            )
        statement.into.skip_data = True
        return deparse(tree).decode()
    definitions = [option for option in node.create_function_stmt.options if option.def_elem.defname == "as"]
    bodies = [text for option in definitions for text in find(option, pg.String)]
    if len(bodies) == 1 and (queued := _queue_notifications(bodies[0].sval)) != bodies[0].sval:
        bodies[0].sval = queued
        return deparse(tree).decode()
    return ""


def _queue_notifications(body: str) -> str:
    """A transaction that has notified cannot be prepared."""

    def as_call(found: re.Match[str]) -> str:
        channel = found[3].strip('"') if found[3].startswith('"') else found[3].lower()
        return f"{found[1]}{found[2]}PERFORM pilotfish.pg_notify('{channel}', {found[4] or repr('')});"

    return _NOTIFY.sub(as_call, _PG_NOTIFY.sub("pilotfish.pg_notify", body))
