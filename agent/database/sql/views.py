"""Makes views of sharded tables routable.

Every shard has the view, over its own rows. If each of its rows comes from one shard key and shows that key, it is routed like a sharded
table. Any other is replaced with its definition.
"""

from msgspec.structs import replace
from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis
from agent.database.sql.effects import calls_need_home
from agent.database.sql.errors import unsupported
from agent.database.sql.introspection import substitute
from agent.database.sql.scatter import anchor_of, calls_unstable, concatenates
from agent.database.sql.shard_map import Schema
from agent.database.sql.syntax import find, parse, statement_sql


def resolve_views(node: pg.Node, schema: Schema) -> tuple[Schema, bool]:
    """A schema in which the statement's remaining views have shard keys, and whether it replaced others with their definitions."""
    if not schema.views:
        return schema, False
    analysis = Analysis(node, schema)
    items = {item.range_var.location: item for item in find(node, pg.Node) if item.HasField("range_var")}
    replaced = set()
    for use in analysis.view_uses():
        name = use.node.relname
        if use.node.location not in items:
            raise unsupported(
                f'"{name}" is a view of sharded tables, which only a query can use', "Write to its tables, or SELECT from it."
            )
        definition = parse(schema.views[name].definition.encode()).stmts[0].stmt
        schema, _ = resolve_views(definition, schema)
        sql = statement_sql(definition).decode()
        if not analysis.locks_rows and (key := _key_column(definition, schema)):
            schema = replace(schema, tables=schema.tables | {name: replace(schema.tables[name], key=key)})
            continue
        if schema.views[name].uses_owners_policies:
            hint = f"Run ALTER VIEW {name} SET (security_invoker = true), or make the view return and group by the shard key."
            raise unsupported(f'view "{name}" combines shards, so it cannot apply its owner\'s row security policies', hint)
        replaced.add(use.alias)
        substitute(items[use.node.location], sql)
    for column in find(node, pg.ColumnRef) if replaced else ():
        if len(column.fields) == 3 and column.fields[1].string.sval in replaced:
            del column.fields[0]
    return schema, bool(replaced)


def _key_column(definition: pg.Node, schema: Schema) -> str:
    """The output column by which the view's rows divide among the shards, if there is one."""
    analysis, query = Analysis(definition, schema), definition.select_stmt
    if query.HasField("limit_count") or analysis.locks_rows or calls_unstable(definition, schema):
        return ""
    if any(column.name == "ctid" for column in analysis.system_columns):  # the planner must see how it is used
        return ""
    if not concatenates(definition, analysis, schema) or calls_need_home(analysis, schema):
        return ""
    # Every table is joined on the key, so any that an outer join cannot replace with NULLs will do.
    scope = next(scope for select, scope in analysis.selects if select is query)
    anchor = anchor_of(definition, analysis, schema)
    family = anchor.table.family if anchor else ""
    for item in query.target_list:
        target = item.res_target
        use = scope.resolve(target.val)
        if use is None or use not in analysis.uses:
            continue
        if not use.nullable and use.table.family == family:
            return str(target.name or use.table.key)
    return ""
