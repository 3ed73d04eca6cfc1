"""Plans a statement that uses several shards as *sources*, which the shards run on their own rows, and a final statement over them.

The router carries the sources' rows as text to the shards that run the final statement. All of it runs in the client's own transactions,
so it has the client's role and settings, and sees the client's writes.
"""

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from google.protobuf.message import Message
from msgspec.structs import replace
from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis, Scope, TableUse
from agent.database.sql.division import subquery_divides
from agent.database.sql.effects import calls_need_home, refuse_keyed_calls
from agent.database.sql.errors import ONE_KEY, SqlError, unsupported
from agent.database.sql.hashing import INTEGER, bucket_sql
from agent.database.sql.introspection import substitute
from agent.database.sql.long_lists import abridge
from agent.database.sql.packing import packed, unpacked
from agent.database.sql.plan import PARAMETERS_MAX
from agent.database.sql.quoting import identifier
from agent.database.sql.rewrite import column_of
from agent.database.sql.scatter import ROWS, TYPE, anchor_of, concatenates, has_unrepeatable_part, split
from agent.database.sql.shard_map import Schema, ShardMap
from agent.database.sql.syntax import (
    add_condition,
    children,
    conjuncts,
    deparse,
    expression,
    expression_sql,
    find,
    group_expressions,
    kind_of,
    names,
    parse,
    select,
    statement_sql,
)
from agent.database.sql.views import resolve_views
from agent.database.sql.write_barrier import OWN_ROWS, add_barrier, must_wait, needs_barrier

OWNED: Final = "pilotfish_owned"
"""The placeholder for the buckets of the shard that runs a query."""
_WRITTEN: Final = "pilotfish_written"
_PLACEHOLDERS: Final = re.compile(rf"{ROWS}|{TYPE}|{OWNED}|{OWN_ROWS}".encode(), re.IGNORECASE)
_STRICT_TESTS: Final = (pg.AEXPR_OP, pg.AEXPR_OP_ANY, pg.AEXPR_IN, pg.AEXPR_LIKE, pg.AEXPR_ILIKE, pg.AEXPR_BETWEEN)
_FILTER_KEYS_MAX: Final = 100
_WRAPPERS: Final = ("explain_stmt", "declare_cursor_stmt", "copy_stmt")
_WITHOUT_EQUALITY: Final = ("json", "jsonpath", "xml", "point", "line", "lseg", "box", "path", "polygon", "circle")


class SpreadWrite(NamedTuple):
    """A WITH query that is an UPDATE or DELETE which every shard can run on its own rows."""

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


def keep_grouping(analysis: Analysis, gathered: list[TableUse], aggregates: frozenset[str]) -> None:
    """Keep GROUP BY valid when a table is replaced with its gathered rows.

    GROUP BY a primary key allows the table's other columns, but a subquery has no primary key. So these columns are grouped too.
    """
    for query, scope in analysis.selects:
        for use in scope.aliases.values():
            if use is not None and use in gathered and use.table.primary_key:
                _group_dependent_columns(query, scope, use, aggregates)


def _group_dependent_columns(query: pg.SelectStmt, scope: Scope, use: TableUse, aggregates: frozenset[str]) -> None:
    grouped = {column_of(item, use) for item in group_expressions(query)}
    if not grouped.issuperset(use.table.primary_key):
        return
    used = [names(column.fields) for part in _outputs(query) for column in find(part, pg.ColumnRef)]
    whole_row = ([""], [use.alias, ""], [use.alias])
    for column, type_name in use.table.columns.items():
        if column in grouped or not any(parts in ([column], [use.alias, column], *whole_row) for parts in used):
            continue
        if type_name.removeprefix("_") in _WITHOUT_EQUALITY:
            _expand_stars(query, scope, use)
            _aggregate_column(query, use, column, aggregates)
        else:
            query.group_clause.append(expression(identifier(use.alias, column)))


def _outputs(query: pg.SelectStmt) -> list[pg.Node]:
    return [*query.target_list, query.having_clause, *query.sort_clause]


def _expand_stars(query: pg.SelectStmt, scope: Scope, use: TableUse) -> None:
    for position in reversed(range(len(query.target_list))):
        parts = names(query.target_list[position].res_target.val.column_ref.fields)
        if parts == [use.alias, ""] or (parts == [""] and len(scope.aliases) == 1):
            del query.target_list[position]
            for column in reversed(use.table.columns):
                target = pg.ResTarget(val=expression(identifier(use.alias, column)))
                query.target_list.insert(position, pg.Node(res_target=target))


def _aggregate_column(query: pg.SelectStmt, use: TableUse, column: str, aggregates: frozenset[str]) -> None:
    """A column that cannot be grouped has one value in each group, so any_value returns it."""
    for item in query.target_list:
        value = item.res_target.val
        while value.HasField("type_cast"):
            value = value.type_cast.arg
        if column_of(value, use) == column:
            item.res_target.name = item.res_target.name or column
    outside = [node for part in _outputs(query) for node in _outside_aggregates(part, aggregates)]
    references = [node for node in outside if column_of(node, use) == column]
    for node in references:
        node.CopyFrom(expression(f"pg_catalog.any_value({identifier(use.alias, column)})"))


def _outside_aggregates(node: Message, aggregates: frozenset[str]) -> Iterator[pg.Node]:
    """The expressions of one query level that no aggregate encloses."""
    if isinstance(node, pg.SelectStmt):
        return
    if isinstance(node, pg.FuncCall) and names(node.funcname)[-1] in aggregates and not node.HasField("over"):
        return
    if isinstance(node, pg.Node):
        yield node
    for child in children(node):
        yield from _outside_aggregates(child, aggregates)


@dataclass(slots=True)
class Source:
    sql: bytes
    columns: list[str] | None = None
    """The names that the final statement expects; by default c1, c2 and so on."""
    on_home: bool = False
    """It reads an unsharded table."""
    only_on_home: bool = False
    """The map lacks that table, as may the other shards. A server names its columns."""
    writes: bool = False
    """It is an UPDATE or DELETE with RETURNING. The final statement has a copy that changes no row, for the columns' types."""
    types: list[bytes] = field(default_factory=list)
    """Known once a server has described the query."""

    def packed(self, number: int) -> bytes:
        """The query, with two columns: the source's number in three digits, and the row as the text of one array."""
        numbered = [f"c{place}" for place in range(1, len(self.types) + 1)]
        row = packed(numbered, [name.decode() for name in self.types])
        outputs = f"'{number:03}'::pg_catalog.text, {row}".encode()
        columns = ", ".join(numbered).encode()
        if self.writes:
            return b"WITH packed (%s) AS (%s\n) SELECT %s FROM packed" % (columns, self.sql, outputs)
        return b"SELECT %s FROM (%s\n) packed (%s)" % (outputs, self.sql, columns)

    def relation(self, rows: bytes, local: bool) -> bytes:
        """A subquery over `rows`, a set of packed rows. The query itself gives it the collations, and with `local` this shard's rows."""
        if self.writes:
            return b"(%s)" % unpacked(rows, self.types)
        columns = self.columns or [f"c{number}" for number in range(1, len(self.types) + 1)]
        query = self.sql
        if self.only_on_home:
            query = b"SELECT " + b", ".join(b"NULL::" + name for name in self.types)
        column_list = ", ".join(map(identifier, columns)).encode()
        own = b"SELECT * FROM (%s\n) own (%s) WHERE %a" % (query, column_list, local)
        return b"(%s UNION ALL %s)" % (own, unpacked(rows, self.types))


@dataclass(slots=True)
class Gather:
    strategy: str
    sql: bytes
    sources: list[Source] = field(default_factory=list)
    everywhere: bool = False
    """Every shard runs the final statement, on its own rows."""
    takes_parameters: bool = True
    locks: bool = False
    """The sources lock their rows."""
    spreads_write: bool = False
    """Each shard runs the write inside WITH on its own rows."""
    reads_in_place: bool = False
    """The final statement also reads unsharded or reference tables, which have not been gathered."""
    has_barrier: bool = False
    """Its write, which is the final statement or else the only source, waits at the barrier of `agent.database.cross_shard`."""

    def final_sql(self, rows: Sequence[bytes], local: bool) -> bytes:
        """`rows` has one set-returning expression per source."""

        def fill(found: re.Match[bytes]) -> bytes:
            number = int(found[2] or found[3])
            if found[3]:
                return self.sources[0].types[number - 1]
            return b"FROM %s %s%s" % (self.sources[number].relation(rows[number], local), found[1], found[2])

        return re.sub(rf"FROM ({ROWS})(\d+)|{TYPE}(\d+)".encode(), fill, self.sql)


def for_shard(sql: bytes, shard: str, shard_map: ShardMap) -> bytes:
    """Fill in a shard's buckets. The move for which the statement was planned may have ended meanwhile."""
    placeholder = OWNED.encode()
    if placeholder not in sql:
        return sql
    return sql.replace(placeholder, b"ARRAY%a::pg_catalog.int4[]" % shard_map.buckets_of(shard))


def plan_gather(sql: bytes, shard_map: ShardMap, output_names: Sequence[str], may_concatenate: bool, gathers_all: bool = False) -> Gather:
    """`output_names` are the statement's result columns. Without them, no query is pushed down.

    With `gathers_all`, a final statement that runs on one shard gets even the unsharded and reference tables as sources.
    """
    if _PLACEHOLDERS.search(sql):
        raise unsupported("a statement that uses several shards cannot contain the router's placeholders", "Pass the text as a parameter.")
    if (abridged := abridge(sql)) is not None:
        gather = _plan_gather(abridged.sql, shard_map, output_names, may_concatenate, gathers_all)
        parts: list[Gather | Source] = [gather, *gather.sources]
        for part in parts:
            part.sql = abridged.restore(part.sql) or b""
        if all(part.sql for part in parts):
            return gather
    return _plan_gather(sql, shard_map, output_names, may_concatenate, gathers_all)


def _plan_gather(sql: bytes, shard_map: ShardMap, output_names: Sequence[str], may_concatenate: bool, gathers_all: bool) -> Gather:
    tree = parse(sql)
    outer = tree.stmts[0].stmt
    node = inner_statement(outer)
    schema, _ = resolve_views(node, shard_map.schema)  # the planner has replaced those without a key
    shard_map = replace(shard_map, schema=schema)
    analysis = Analysis(node, schema)
    needs_home = calls_need_home(analysis, schema)
    anchor = None if needs_home else anchor_of(node, analysis, schema)
    if anchor is not None and may_concatenate and concatenates(node, analysis, schema):
        has_barrier = node is outer and needs_barrier(node, analysis)
        _keep_owned(node, anchor, shard_map)
        if has_barrier:
            add_barrier(node)
        return Gather("each shard", deparse(tree), everywhere=True, has_barrier=has_barrier)
    gather = None
    if anchor is not None and output_names and kind_of(node) == "select_stmt":
        gather = _pushed_down(node, anchor, output_names, shard_map)
    write = None
    if analysis.writes_inside_with and not needs_home and node is outer:
        write = spread_write(node, analysis, schema)
    if write is not None and (write.stays_on_shards or output_names):
        gather = _spread(node, write, shard_map)
    is_explained = kind_of(outer) == "explain_stmt"
    gather = gather or _table_by_table(node, analysis, shard_map, needs_home, gathers_all and not is_explained)
    gather.reads_in_place &= not is_explained
    refuse_keyed_calls(node, schema)
    if gather.everywhere and node is not outer and not is_explained:
        raise unsupported("this write cannot run on several shards", ONE_KEY)
    if node is outer and (gather.everywhere or gather.sources) and not gather.spreads_write and must_wait(node, analysis):
        gather.has_barrier = True
        add_barrier(node, bool(gather.sources))
    gather.locks = analysis.locks_rows
    gather.sql, gather.takes_parameters = deparse(tree), kind_of(outer) != "copy_stmt"
    return gather


def inner_statement(node: pg.Node) -> pg.Node:
    return getattr(node, kind_of(node)).query if kind_of(node) in _WRAPPERS else node


def inner_sql(sql: bytes) -> bytes:
    """The query of a cursor, EXPLAIN or COPY; otherwise the statement itself."""
    node = parse(sql).stmts[0].stmt
    return statement_sql(inner_statement(node)) if kind_of(node) in _WRAPPERS else sql


def _owned(use: TableUse, shard_map: ShardMap) -> str:
    """During a move, the source and the target both have the moving buckets."""
    return f"{bucket_sql(identifier(use.alias, use.table.key), use.table.family, len(shard_map.owners))} = ANY ({OWNED})"


def _keep_owned(node: pg.Node, anchor: TableUse, shard_map: ShardMap) -> None:
    """During a move, restrict the table by which the statement divides to the buckets that a shard owns."""
    if not shard_map.step:
        return
    query = getattr(node, kind_of(node))
    while anchor.origin is not None:
        query = next(found for found in find(node, pg.SelectStmt) if found == anchor.origin.dividing_query)
        anchor = anchor.origin.source
    add_condition(query.where_clause, expression(_owned(anchor, shard_map)))


def _pushed_down(node: pg.Node, anchor: TableUse, output_names: Sequence[str], shard_map: ShardMap) -> Gather | None:
    if (parts := split(node.select_stmt, anchor, output_names, shard_map.schema)) is None:
        return None
    strategy, inner, outer = parts
    source = pg.Node(select_stmt=inner)
    _keep_owned(source, anchor, shard_map)
    try:
        gather = Gather(strategy, statement_sql(pg.Node(select_stmt=outer)), [Source(statement_sql(source))])
    except SqlError:
        return None  # gathering whole tables is always correct
    node.select_stmt.CopyFrom(outer)
    return gather


def _spread(node: pg.Node, write: SpreadWrite, shard_map: ShardMap) -> Gather:
    """Every shard runs the write. A query then reads the returned rows of all."""
    _keep_owned(write.query.ctequery, write.table, shard_map)
    waiting = pg.Node()
    waiting.CopyFrom(write.query.ctequery)
    add_barrier(waiting)
    if write.stays_on_shards:
        write.query.ctequery.CopyFrom(waiting)
        return Gather("each shard", b"", everywhere=True, spreads_write=True, has_barrier=True)
    source = Source(statement_sql(waiting), writes=True)
    add_condition(getattr(write.query.ctequery, kind_of(waiting)).where_clause, expression("false"))
    returned = select(f"WITH returned AS (SELECT * FROM {_WRITTEN} UNION ALL SELECT * FROM {ROWS}0) SELECT").with_clause.ctes[0]
    returned.common_table_expr.ctename = write.query.ctename
    returned.common_table_expr.aliascolnames.extend(write.query.aliascolnames)
    write.query.ctename = _WRITTEN
    write.query.ClearField("aliascolnames")
    node.select_stmt.with_clause.ctes.append(returned)
    return Gather("returned rows", b"", [source], spreads_write=True, has_barrier=True)


def _table_by_table(node: pg.Node, analysis: Analysis, shard_map: ShardMap, needs_home: bool, gathers_all: bool) -> Gather:
    """Gather the needed rows and columns of each table that the shard that runs the statement does not have in full."""
    writes_sharded_rows = any(use.written and use.table.key for use in analysis.uses)
    if writes_sharded_rows:
        remote = _remote_tables_of_write(node, analysis, shard_map, needs_home)
    else:
        remote = [use for use in analysis.uses if use.table.key or (gathers_all and _can_travel(use, analysis))]
    if analysis.locks_rows and remote:
        hint = f"{ONE_KEY} Or lock one sharded table (FOR UPDATE OF), joined only to reference tables."
        raise unsupported("this query cannot lock rows on several shards", hint)
    # The parser repeats the subquery in SET (a, b) = (SELECT ...).
    by_location = {use.node.location: use for use in remote}
    remote = list(by_location.values())
    sources = _build_sources(node, remote, analysis, shard_map)
    keep_grouping(analysis, remote, shard_map.schema.aggregates)
    _substitute_sources(node, remote)
    has_others = needs_home or any(not use.table.key for use in analysis.uses)
    reads_in_place = has_others and not (gathers_all or writes_sharded_rows)
    return Gather("gathered tables", b"", sources, everywhere=writes_sharded_rows, reads_in_place=reads_in_place)


def _can_travel(use: TableUse, analysis: Analysis) -> bool:
    """Whether gathered rows can stand in for a table that the shard has in full."""
    is_written = any(other.written and other.node.relname == use.node.relname for other in analysis.uses)
    has_system_column = any(column.use is use for column in analysis.system_columns)
    return bool(use.table.columns) and not (is_written or has_system_column)


def _remote_tables_of_write(node: pg.Node, analysis: Analysis, shard_map: ShardMap, needs_home: bool) -> list[TableUse]:
    """A write runs on the shards of its rows. Returns the tables that these need from other shards."""
    if analysis.writes_inside_with:  # it runs on the one shard that it writes
        has_keys = all(use.keys for use in analysis.uses if use.written)
        if needs_home or analysis.catalogs or not has_keys:
            raise writes_span_shards()
        return [use for use in analysis.uses if not (use.table.reference or use.written)]
    anchor, colocated = analysis.colocated()
    if anchor is None or not anchor.written:
        raise unsupported("this write cannot run on several shards", ONE_KEY)
    if needs_home or analysis.catalogs or has_unrepeatable_part(node, shard_map.schema):
        raise unsupported("this write has a function or subquery that would give each shard a different result", ONE_KEY)
    _keep_owned(node, anchor, shard_map)
    return [use for use in analysis.uses if not use.table.reference and use not in colocated]


def _build_sources(node: pg.Node, remote: list[TableUse], analysis: Analysis, shard_map: ShardMap) -> list[Source]:
    """For each table, a query for the columns that the statement mentions, in the rows that it may need."""
    columns = find(node, pg.ColumnRef)
    mentioned = {part for column in columns for part in names(column.fields)}
    mentioned |= {name for join in find(node, pg.JoinExpr) for name in names(join.using_clause)}
    if system := {column.name for column in analysis.system_columns if column.use in remote}:
        raise unsupported(f"the system column {min(system)} has no meaning across shards", ONE_KEY)
    sources = []
    for use in remote:
        needed = list(use.table.columns)
        if not _needs_whole_rows(use, node, columns):
            needed = [column for column in needed if column in mentioned] or needed[:1]
        sql = _source_sql(use, needed, analysis, shard_map)
        sources.append(Source(sql.encode(), needed, on_home=not use.table.key, only_on_home=not needed))
    return sources


def _source_sql(use: TableUse, columns: list[str], analysis: Analysis, shard_map: ShardMap) -> str:
    tests = [f"({expression_sql(test)})" for test in _filters(use, analysis, shard_map.schema)]
    tests += _key_filter(use)
    if shard_map.step and use.table.key:
        tests.append(_owned(use, shard_map))
    outputs = ", ".join(map(identifier, columns)) or "*"
    table = identifier(*filter(None, (use.node.schemaname, use.node.relname)))
    condition = " AND ".join(tests) or "true"
    return f"SELECT {outputs} FROM {table} {identifier(use.alias)} WHERE {condition}"


def _substitute_sources(node: pg.Node, remote: list[TableUse]) -> None:
    """Replace each gathered table with the placeholder for its rows."""
    aliases = {use.alias for use in remote}
    for column in find(node, pg.ColumnRef):
        if len(column.fields) == 3 and column.fields[1].string.sval in aliases:
            del column.fields[0]  # a subquery has no schema
    numbers = {use.node.location: number for number, use in enumerate(remote)}
    tables = [item for item in find(node, pg.Node) if item.HasField("range_var")]
    items = [item for item in tables if item.range_var.location in numbers]
    found = {item.range_var.location for item in items}
    sampled = {sample.relation.range_var.location for sample in find(node, pg.RangeTableSample)}
    if found != numbers.keys() or found & sampled:
        raise unsupported("this form of table reference is not supported across shards", ONE_KEY)
    for item in items:
        substitute(item, f"SELECT * FROM {ROWS}{numbers[item.range_var.location]}")


def writes_span_shards() -> SqlError:
    hint = "Give every written table the same shard key, or run the writes as separate statements in one transaction."
    return unsupported("this statement with a write inside WITH can write to only one shard", hint)


def _key_filter(use: TableUse) -> list[str]:
    """The keys that a join restricts the table to, if they are plain integers or parameters."""
    keys = use.keys or []
    if not 0 < len(keys) < _FILTER_KEYS_MAX or use.table.family != INTEGER:
        return []
    tests = []
    for key in keys:
        constant = (key.constant or b"").decode()
        if key.is_array or key.index >= PARAMETERS_MAX or (key.index < 0 and not re.fullmatch(r"-?[0-9]{1,18}", constant)):
            return []
        value = constant if key.index < 0 else f"${key.index + 1}::pg_catalog.numeric::pg_catalog.int8"
        tests.append(f"{identifier(use.table.key)} = {value}")
    return [f"({' OR '.join(tests)})"]


def _needs_whole_rows(use: TableUse, node: pg.Node, columns: list[pg.ColumnRef]) -> bool:
    """Whether the statement may use columns that it does not name."""
    if use.node.alias.colnames:
        return True
    if any(join.is_natural or join.HasField("alias") for join in find(node, pg.JoinExpr)):
        return True
    for column in columns:
        parts = names(column.fields)
        if parts in ([""], [use.alias]) or parts[-2:] == [use.alias, ""]:
            return True
        is_function_of_row = parts[-2:-1] == [use.alias] and parts[-1] not in use.table.columns
        if is_function_of_row:
            return True
    return False


def _filters(use: TableUse, analysis: Analysis, schema: Schema) -> list[pg.Node]:
    """The conditions that can be checked on the table's rows alone, without changing the result."""

    def is_own(column: pg.ColumnRef, scope: Scope) -> bool:
        *qualifier, name = names(column.fields)
        known = qualifier == [use.alias] and scope.aliases.get(use.alias) is use
        return name in use.table.columns and (known or not (qualifier or analysis.merges_columns))

    def is_safe(test: pg.Node, scope: Scope) -> bool:
        columns = find(test, pg.ColumnRef)
        if not columns or find(test, pg.SubLink) or not all(is_own(column, scope) for column in columns):
            return False
        called = [names(call.funcname)[-1] for call in find(test, pg.FuncCall)]
        if any(name in schema.volatile or name in schema.routines for name in called):
            return False
        if not use.nullable:
            return True
        # Removing a row on the nullable side of a join creates one of NULLs, which the condition must reject too.
        is_strict = test.a_expr.kind in _STRICT_TESTS
        return is_strict and test.a_expr.lexpr.HasField("column_ref") and _is_comparison(test)

    filters = []
    for condition, scope in use.conditions:
        filters += [test for test in conjuncts(condition) if is_safe(test, scope)]
    return filters


def _is_comparison(test: pg.Node) -> bool:
    return names(test.a_expr.name)[-1] in ("=", "<", ">", "<=", ">=", "<>", "~~", "~~*", "BETWEEN")
