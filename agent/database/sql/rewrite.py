"""Adapts single-shard statements to sharded tables: COPY, generated keys and widened primary keys."""

import re

from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis, TableUse
from agent.database.sql.hashing import bucket_sql
from agent.database.sql.quoting import identifier
from agent.database.sql.shard_map import ShardMap, Table
from agent.database.sql.syntax import deparse, expression, find, group_expressions, kind_of, names, output_column, parse, select


def column_of(node: pg.Node, use: TableUse) -> str:
    """The column of `use` that `node` names, or an empty string."""
    *qualifier, column = names(node.column_ref.fields) or [""]
    return column if qualifier[-1:] in ([], [use.alias]) and column in use.table.columns else ""


def complete_primary_keys(node: pg.Node, analysis: Analysis) -> bool:
    """Add the shard key where GROUP BY or ON CONFLICT names a primary key that was widened. Returns whether there were any."""
    changed = False
    for query, scope in analysis.selects:
        widened = [use for use in scope.aliases.values() if use is not None and use.table.widened]
        for use in widened:
            grouped = {column_of(item, use) for item in group_expressions(query)}
            if use.table.key not in grouped and grouped.issuperset(use.table.declared_primary_key):
                query.group_clause.append(expression(identifier(use.alias, use.table.key)))
                changed = True
    if any(use.written and use.table.widened for use in analysis.uses):
        for insert in find(node, pg.InsertStmt):
            table = next(use.table for use in analysis.uses if use.node == insert.relation)
            columns = insert.on_conflict_clause.infer.index_elems
            conflict_key = tuple(column.index_elem.name for column in columns)
            if table.widened and conflict_key == table.declared_primary_key:
                columns.append(columns[0])
                columns[-1].index_elem.name = table.key
                changed = True
    return changed


def replace_xmax(node: pg.Node, analysis: Analysis) -> bool:
    """Upserts return xmax to tell inserts from updates, but a partitioned table has none. Returns whether there was any."""
    changed = False
    for use, insert in sharded_inserts(node, analysis):
        for target in (item.res_target for item in insert.returning_clause.exprs):
            if use.alias == "old" or insert.returning_clause.options or find(target, pg.SubLink):
                continue
            named = target.val
            while named.HasField("type_cast"):
                named = named.type_cast.arg
            for item in find(target, pg.Node):
                if names(item.column_ref.fields) in (["xmax"], [use.alias, "xmax"]):
                    if item is named and not target.name:
                        target.name = "xmax"
                    is_new = f"old.{identifier(use.table.key)} IS NULL"
                    item.CopyFrom(expression(f"CASE WHEN {is_new} THEN '0' ELSE pg_current_xact_id()::xid END"))
                    changed = True
    return changed


def sharded_inserts(node: pg.Node, analysis: Analysis) -> list[tuple[TableUse, pg.InsertStmt]]:
    """The statement itself or its WITH queries, if they insert into a sharded table."""
    root = getattr(node, kind_of(node))
    with_clause = getattr(root, "with_clause", pg.WithClause())
    queries = [node, *(cte.common_table_expr.ctequery for cte in with_clause.ctes)]
    inserts = [query.insert_stmt for query in queries if query.HasField("insert_stmt")]
    sharded = [use for use in analysis.uses if use.table.key]
    return [(use, insert) for insert in inserts for use in sharded if use.node == insert.relation]


def copy_as_query(copy: pg.CopyStmt, table: Table) -> None:
    """Turn COPY table TO into COPY (SELECT ...) TO, which works on partitioned and foreign tables."""
    columns = ", ".join(map(identifier, names(copy.attlist) or table.stored_columns))
    copy.query.select_stmt.CopyFrom(select(f"SELECT {columns} FROM {identifier('public', copy.relation.relname)}"))
    copy.ClearField("relation")
    copy.ClearField("attlist")


def remove_option(copy: pg.CopyStmt, name: str) -> bool:
    """Returns whether it was there."""
    places = [place for place, option in enumerate(copy.options) if option.def_elem.defname == name]
    for place in reversed(places):
        del copy.options[place]
    return bool(places)


def without_header(sql: bytes) -> bytes:
    tree = parse(sql)
    return deparse(tree) if remove_option(tree.stmts[0].stmt.copy_stmt, "header") else sql


def with_generated_key(insert: pg.InsertStmt, table: Table, shard_map: ShardMap) -> bool:
    """Make an INSERT that omits its shard key draw default values until one belongs to the shard that runs it."""
    source = insert.select_stmt.select_stmt
    listed = [column.res_target.name for column in insert.cols]
    columns = listed or list(table.columns)
    called = re.findall(r"(\w+)\"?\(", table.key_default)
    if not any(map(shard_map.schema.is_unstable, called)):
        return False
    compares_rows = source.op != pg.SETOP_NONE or bool(source.distinct_clause)
    if compares_rows or insert.override == pg.OVERRIDING_USER_VALUE:
        return False
    defaults = output_column(source, columns.index(table.key)) if table.key in columns else []
    omitted = not insert.HasField("select_stmt") or (listed and table.key not in listed)
    all_default = bool(defaults) and all(value.HasField("set_to_default") for value in defaults)
    if not omitted and not all_default:
        return False
    key = expression(f"pilotfish.generate_key('', '', NULL::{identifier(table.columns[table.key])})")
    key.func_call.args[0].a_const.sval.sval = table.key_default
    key.func_call.args[1].a_const.sval.sval = bucket_sql("key", table.family, len(shard_map.owners))
    insert.override = pg.OVERRIDING_SYSTEM_VALUE
    if not omitted:
        for value in defaults:
            value.CopyFrom(key)
        return True
    insert.cols.add().res_target.name = table.key
    if not insert.HasField("select_stmt"):
        insert.select_stmt.select_stmt.CopyFrom(select("SELECT"))
        source = insert.select_stmt.select_stmt
    for row in source.values_lists:
        row.list.items.append(key)
    if not source.values_lists:
        source.target_list.add().res_target.val.CopyFrom(key)
    return True
