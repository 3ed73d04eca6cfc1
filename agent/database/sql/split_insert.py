"""Splits an INSERT whose rows belong to several shards: one query computes the rows and their buckets, then each shard inserts its own."""

from dataclasses import dataclass
from typing import Final

from postgast import pg_query_pb2 as pg

from agent.database.sql.analysis import Analysis
from agent.database.sql.errors import ONE_KEY, unsupported
from agent.database.sql.hashing import bucket_sql
from agent.database.sql.long_lists import abridge, rewritten
from agent.database.sql.packing import packed, unpacked
from agent.database.sql.shard_map import Schema, ShardMap, Table
from agent.database.sql.syntax import deparse, expression, find, kind_of, parse, select, without_cast

_SIMPLE_VALUES: Final = ("a_const", "param_ref", "set_to_default")


@dataclass(slots=True)
class SplitInsert:
    table: str
    rows_sql: bytes
    """Returns each row's bucket, and the row as the text of one array."""
    insert_sql: bytes
    """Takes an array of such rows as its last parameter."""
    ids_must_rise: bool
    """ORDER BY with RETURNING asks for generated ids in the order of the rows. SQLAlchemy relies on that."""
    description: bytes = b""
    """The RowDescription of RETURNING."""


def split_insert(sql: bytes, shard_map: ShardMap, parameters: int, source_width: int) -> SplitInsert:
    """`source_width` is the number of columns that the statement's SELECT returns, if it lists none itself."""
    if (abridged := abridge(sql)) is not None:
        split = _split(abridged.sql, shard_map, parameters, source_width)
        split.rows_sql = abridged.restore(split.rows_sql) or b""
        split.insert_sql = abridged.restore(split.insert_sql) or b""
        if split.rows_sql and split.insert_sql:
            return split
    return _split(sql, shard_map, parameters, source_width)


def _split(sql: bytes, shard_map: ShardMap, parameters: int, source_width: int) -> SplitInsert:
    tree = parse(sql)
    insert = tree.stmts[0].stmt.insert_stmt
    table = shard_map.schema.tables[insert.relation.relname]
    source = insert.select_stmt.select_stmt
    _check(insert, shard_map.schema)
    given = [column.res_target.name for column in insert.cols]
    if not given:
        width = len(source.values_lists[0].list.items) if source.values_lists else source_width
        given = list(table.columns)[:width]
    has_simple_values = False
    if source.values_lists:
        items = (item for row in source.values_lists for item in row.list.items)
        has_simple_values = all(kind_of(without_cast(item)) in _SIMPLE_VALUES for item in items)
        given = _type_values(source, given, table)
    columns = _with_key(insert, given, table)

    if insert.HasField("with_clause"):
        source.with_clause.CopyFrom(insert.with_clause)
        insert.ClearField("with_clause")
    source_tree = pg.ParseResult(version=tree.version, stmts=[pg.RawStmt(stmt=insert.select_stmt)])
    query = deparse(source_tree, verify=not has_simple_values).decode()
    rows_sql = _rows_sql(query, given, columns, table, len(shard_map.owners))
    draws_ids = any("nextval(" in default for column, default in table.defaults.items() if column not in columns)
    ids_must_rise = draws_ids and bool(source.sort_clause) and insert.HasField("returning_clause")

    del insert.cols[:]
    insert.cols.extend(pg.Node(res_target=pg.ResTarget(name=column)) for column in columns)
    array = b"pg_catalog.unnest($%d::pg_catalog.text[])" % (parameters + 1)
    rows = unpacked(array, [table.types[column].encode() for column in columns])
    source.CopyFrom(select(rows.decode()))
    return SplitInsert(insert.relation.relname, rows_sql.encode(), deparse(tree), ids_must_rise)


def _with_key(insert: pg.InsertStmt, given: list[str], table: Table) -> list[str]:
    """The columns that the shards insert. If the statement omits the key, the router computes its default."""
    if table.key in given and insert.override != pg.OVERRIDING_USER_VALUE:
        return given
    if table.key in given or table.key not in table.defaults:
        raise unsupported(f'the statement gives no value for the shard key "{table.key}"', "List the column.")
    insert.override = pg.OVERRIDING_SYSTEM_VALUE
    return [*given, table.key]


def _rows_sql(query: str, given: list[str], columns: list[str], table: Table, buckets: int) -> str:
    """Wrap a query that returns the columns `given`, so that it returns each row's bucket and packed `columns`."""
    numbered = [f"c{number}" for number in range(1, len(columns) + 1)]
    values = []
    for name, column in zip(numbered, columns, strict=True):
        value = name if column in given else f"({table.defaults[column]})"
        values.append(f"{value}::{table.types[column]}")
    aliases = f"({', '.join(numbered[: len(given)])})" if given else ""
    typed = f"SELECT {', '.join(values)} FROM ({query}) given {aliases} OFFSET 0"  # computes each value once

    key = numbered[columns.index(table.key)]
    if table.key_length:
        key += f"::pg_catalog.varchar({table.key_length})"
    row = packed(numbered, [table.types[column] for column in columns])
    return f"SELECT {bucket_sql(key, table.family, buckets)}, {row} FROM ({typed}) typed ({', '.join(numbered)})"


def source_query(sql: bytes) -> bytes:
    """The SELECT of an INSERT without a column list, whose width decides the columns. Empty for other statements."""
    return rewritten(sql, _source_query)


def _source_query(sql: bytes) -> bytes:
    tree = parse(sql)
    insert = tree.stmts[0].stmt.insert_stmt
    if insert.cols or insert.select_stmt.select_stmt.values_lists or not insert.HasField("select_stmt"):
        return b""
    if insert.HasField("with_clause"):
        insert.select_stmt.select_stmt.with_clause.CopyFrom(insert.with_clause)
    return deparse(pg.ParseResult(version=tree.version, stmts=[pg.RawStmt(stmt=insert.select_stmt)]))


def _check(insert: pg.InsertStmt, schema: Schema) -> None:
    """Each shard runs RETURNING and ON CONFLICT itself, so they may read only tables that it has in full."""
    rest = pg.InsertStmt(on_conflict_clause=insert.on_conflict_clause, returning_clause=insert.returning_clause)
    reads_others = any(not schema.tables.get(table.relname, Table({})).reference for table in find(rest, pg.RangeVar))
    writes_others = bool(insert.with_clause.ctes) and Analysis(pg.Node(insert_stmt=insert), schema).writes_inside_with
    nested = insert.HasField("with_clause") and insert.select_stmt.select_stmt.HasField("with_clause")
    sets_subfields = any(column.res_target.indirection for column in insert.cols)
    if reads_others or writes_others or nested or sets_subfields:
        raise unsupported("this INSERT cannot be split across shards", ONE_KEY)
    if not insert.HasField("select_stmt"):
        raise unsupported("the statement gives no value for the shard key", "List the column.")


def _type_values(source: pg.SelectStmt, columns: list[str], table: Table) -> list[str]:
    """Give each value its column's type, as INSERT would. Drops the columns that are DEFAULT in every row, and returns the rest."""
    rows = [row.list.items for row in source.values_lists]
    kept = list(columns)
    for position, column in reversed(list(enumerate(columns))):
        if len(kept) > 1 and all(row[position].HasField("set_to_default") for row in rows):
            del kept[position]
            for row in rows:
                del row[position]
            continue
        cast, default = expression(f"NULL::{table.types[column]}"), expression(table.defaults.get(column, "NULL"))
        for row in rows:
            cast.type_cast.arg.CopyFrom(default if row[position].HasField("set_to_default") else row[position])
            row[position].CopyFrom(cast)
    return kept
