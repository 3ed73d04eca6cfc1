"""Applies DDL to every shard, inside transactions that the caller has opened.

Every shard has the whole schema, but only the home shard uses its unsharded tables. A listed table is created as written, then replaced
with a partitioned one. The steps are logged, so that shards that missed the commit, and shards added later, can replay them.

The new map commits with the DDL. After changes to unsharded tables alone, only their entries are replaced. A router that meets an unknown
name rereads the map, and other changes reach it by notification. Without prepared transactions, the home shard commits first and the log
repairs any other.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from graphlib import CycleError, TopologicalSorter
from string.templatelib import Template
from typing import Final, Literal

import msgspec
from msgspec import Struct
from msgspec.structs import replace
from postgast import pg_query_pb2 as pg

from agent.database.sql.calls import Call, Procedure, run_once
from agent.database.sql.ddl import Ddl, adapt, isolated_tables, register_sql
from agent.database.sql.effects import code_of, words_of
from agent.database.sql.errors import unsupported
from agent.database.sql.keyed_routines import find_keyed_routines
from agent.database.sql.quoting import literals, render, text_array, verbatim
from agent.database.sql.reference_tables import synchronize
from agent.database.sql.restarts import skip_stored_ids
from agent.database.sql.schema_rules import check_identical, check_identical_routines, check_schema
from agent.database.sql.shard_map import KeyedRoutine, Schema, ShardMap, Table, Usage, partition_stem
from agent.database.sql.syntax import kind_of, parse

SETTLE: Final = t"SELECT pilotfish.settle()"
UPDATE_GUARDS: Final = t"SELECT pilotfish.update_guards()"
_ADDS_ROWS: Final = ("insert", "merge", "copy")
_CONTEXT: Final = t"SELECT pg_catalog.json_build_array(current_user, pg_catalog.current_setting('search_path'))"
_REFERENCED: Final = t"""WITH RECURSIVE links AS (
    SELECT conrelid, confrelid FROM pg_catalog.pg_constraint JOIN pg_catalog.pg_class target ON target.oid = confrelid
    WHERE contype = 'f' AND relkind = 'r' AND relnamespace = pg_catalog.to_regnamespace('public')
    AND confrelid NOT IN (SELECT relid FROM pilotfish.distributed())
), needed AS (
    SELECT confrelid AS oid FROM links WHERE conrelid IN (SELECT relid FROM pilotfish.distributed())
    UNION SELECT confrelid FROM links JOIN needed ON oid = conrelid
) SELECT pg_catalog.json_object_agg(relname, ARRAY(
    SELECT relname FROM links JOIN pg_catalog.pg_class ON oid = confrelid WHERE conrelid = needed.oid AND oid <> conrelid))
FROM needed JOIN pg_catalog.pg_class USING (oid)"""


class Step(Struct, frozen=True):
    sql: str
    kind: Literal["schema", "data", "home data"] = "schema"
    role: str = ""
    search_path: str = ""
    optional: bool = False
    """It concerns unsharded relations only, and may fail."""
    synchronizes: str = ""
    """The reference table whose rows it needs afterwards."""


def read_schema(shard: str, version: int) -> Procedure[Schema]:
    return msgspec.json.decode((yield Call(shard, t"SELECT pilotfish.schema_document({version})")) or b"{}", type=Schema)


class SchemaChange:
    """`listed` maps the configured tables to their shard keys, which are empty for reference tables.

    `run_on_home` runs the client's statement on the home shard, before the others.
    """

    def __init__(self, shard_map: ShardMap, listed: Mapping[str, str], run_on_home: Callable[[Call], Procedure[None]] = run_once) -> None:
        self.map = shard_map
        """With the schema as it is now inside the transactions."""
        self.steps: list[Step] = []
        self.notices: list[tuple[str, str]] = []
        """Severities and messages for the user."""
        self.isolated_tables: set[str] = set()
        """The unsharded tables that the last statement has changed, if it has changed nothing else."""
        self._listed = listed
        self._run_on_home = run_on_home
        self._home = shard_map.home
        self._others = sorted(shard_map.shards.keys() - {shard_map.home})
        self._context = Step("")

    def begin_statement(self) -> Procedure[None]:
        role, search_path = msgspec.json.decode((yield Call(self._home, _CONTEXT)) or b"", type=tuple[str, str])
        self._context = Step("", role=role, search_path=search_path)

    def log(self, sql: Template, **details: object) -> None:
        self.steps.append(replace(self._context, sql=render(sql), **details))

    def apply(self, sql: bytes, on_home: bool = True) -> Procedure[None]:
        """Run one statement on all shards. `on_home` is false if the home shard has already run it."""
        before = self.map.schema
        node = parse(sql).stmts[0].stmt
        kind = kind_of(node)
        is_block = kind == "do_stmt"
        ddl = adapt(sql, before)
        words = words_of(code_of(node.do_stmt) or sql.decode())
        yield from self.begin_statement()
        yield from self._guard_unused_copies(guarded=False)
        if is_block and before.keyed_routines:  # their cached plans would not meet the guards again
            yield from self._unlogged(t"DISCARD PLANS")
        if ddl.home_sql:
            yield from self._run(ddl, on_home)
        self.isolated_tables = yield from self._reread_isolated_tables(node, words)
        if is_block and not (self.isolated_tables and words.isdisjoint(_ADDS_ROWS)):
            yield from self._everywhere(t"SELECT pilotfish.discard_stray_rows()")
        if self.isolated_tables:
            yield from self._guard_unused_copies(guarded=True)
            return
        has_new_tables = yield from self._distribute_new_tables(before)
        for statement in ddl.then:
            yield from self._everywhere(statement)
        may_affect_distributed = before.distributed and (is_block or not ddl.optional)
        if has_new_tables or may_affect_distributed:
            yield from self.copy_referenced_tables()
            yield from self._everywhere(SETTLE)
            yield from self.skip_stored_ids(words)
        yield from self._guard_unused_copies(guarded=True)
        yield from self.inspect()
        if is_block or kind == "alter_table_stmt":
            yield from self._synchronize_altered(ddl.mentioned, before, is_block)
        if is_block and before.distributed:
            yield from check_identical([self._home, *self._others])
            yield from check_identical_routines(self._home, self._others)

    def skip_stored_ids(self, words: set[str]) -> Procedure[None]:
        if restart := (yield from skip_stored_ids(words, self.map.schema, [self._home, *self._others])):
            self.log(restart)

    def _run(self, ddl: Ddl, on_home: bool) -> Procedure[None]:
        if on_home:
            yield from self._run_on_home(Call(self._home, verbatim(ddl.home_sql), is_clients=True))
        if ddl.mentioned:  # the other shards check a new foreign key against their own copy
            yield from self.copy_referenced_tables(only=self.map.schema.tables)
        other_sql = t"SELECT pilotfish.attempt({ddl.other_sql})" if ddl.optional else verbatim(ddl.other_sql)
        for shard in self._others:
            yield Call(shard, other_sql)
        self.log(verbatim(ddl.other_sql), optional=ddl.optional)

    def _reread_isolated_tables(self, node: pg.Node, words: set[str]) -> Procedure[set[str]]:
        """Reading the whole schema costs far more than most DDL. Returns the statement's own tables, if it was enough to read those."""
        schema = self.map.schema
        names = isolated_tables(node, words, schema)
        if not names or not words.isdisjoint(self._listed):
            return set()
        created = sorted(names - schema.tables.keys())
        document = yield Call(self._home, t"SELECT pilotfish.changed_tables({text_array(sorted(names)):q}, {text_array(created):q})")
        if document is None:
            return set()
        tables = msgspec.json.decode(document, type=dict[str, Table])
        relations = dict.fromkeys(tables, Usage()) | schema.relations
        self.map = replace(self.map, schema=replace(schema, tables=schema.tables | tables, relations=relations))
        return set(tables)

    def _guard_unused_copies(self, *, guarded: bool) -> Procedure[None]:
        """DO blocks and event triggers also run on the shards whose unsharded tables are empty."""
        if self._listed or self.map.schema.distributed:
            unguarded = "" if guarded else "unused"
            for shard in self._others:
                yield Call(shard, t"SELECT pg_catalog.set_config('pilotfish.unguarded', {unguarded}, true)")

    def _synchronize_altered(self, names: Iterable[str], before: Schema, always: bool) -> Procedure[None]:
        """A new column of a reference table may have got other values on each shard."""
        for name in names:
            table = self.map.schema.tables.get(name, Table({}))
            if table.reference and (always or table != before.tables[name]):
                yield from self._synchronize(name)

    def inspect(self) -> Procedure[None]:
        """Read the schema as it is now, and refuse it if sharding would give wrong results on it."""
        schema = yield from read_schema(self._home, self.map.schema.version)
        keyed = yield from find_keyed_routines(schema, self._home)
        if keyed != schema.keyed_routines:
            yield from self._everywhere(keyed_routines_sql(keyed))
        self.map = replace(self.map, schema=replace(schema, keyed_routines=keyed))
        yield from check_schema(self.map.schema, self._home)

    def _unlogged(self, sql: Template) -> Procedure[None]:
        for shard in (self._home, *self._others):
            yield Call(shard, sql)

    def _everywhere(self, sql: Template) -> Procedure[None]:
        yield from self._unlogged(sql)
        self.log(sql)

    def _synchronize(self, name: str) -> Procedure[None]:
        yield from synchronize(name, self._home, self._others)
        self.log(t"", synchronizes=name)

    def _distribute_new_tables(self, before: Schema) -> Procedure[bool]:
        """A listed table is distributed as soon as it exists and has its key column."""
        changed = False
        waiting = {}
        for name, key in self._listed.items():
            table = before.tables.get(name)
            lacks_key = table is not None and bool(key) and key not in table.columns and not table.distributed
            if table is None or lacks_key:
                waiting[name] = key
        exist = t"SELECT 1 FROM pg_catalog.pg_class WHERE relname IN ({literals(waiting):q}) LIMIT 1"
        now = before
        if waiting and (yield Call(self._home, exist)):
            now = yield from read_schema(self._home, 0)
        for name, key in waiting.items():
            if name not in now.tables or now.tables[name] == before.tables.get(name) or now.tables[name].distributed:
                continue
            if not key:
                yield from self.make_reference(name)
            elif key not in now.tables[name].columns:
                self.notices.append(("WARNING", f"table {name} is not sharded until it has the column {key}"))
                continue
            elif (yield Call(self._home, t"SELECT 1 FROM public.{name:i} LIMIT 1")):
                self.notices.append(("WARNING", f"table {name} has rows, so it is not sharded; run `pilotfish database distribute`"))
                continue
            else:
                floors = (yield Call(self._home, t"SELECT pilotfish.floors({name})")) or b"{}"
                yield from self._everywhere(shard_tables_sql([(name, key, floors)]))
            changed = True
        return changed

    def make_reference(self, name: str) -> Procedure[None]:
        yield from self._everywhere(register_sql(name, ""))
        yield from self._everywhere(t"SELECT pilotfish.settle({name})")  # its trigger also locks out writers
        yield from check_identical([self._home, *self._others], only=name)  # DDL may have failed on the unused copies
        yield from self._synchronize(name)

    def copy_referenced_tables(self, only: Mapping[str, Table] | None = None) -> Procedure[None]:
        """A shard can enforce a foreign key only to a table that it has, so such targets become reference tables."""
        needed = msgspec.json.decode((yield Call(self._home, _REFERENCED)) or b"{}", type=dict[str, list[str]])
        order: Sequence[str] = list(needed)
        with suppress(CycleError):
            order = list(TopologicalSorter(needed).static_order())
        for name in order:
            if key := self._listed.get(name):
                raise unsupported(
                    f"a distributed table refers to {name}, which is not sharded by {key} yet", "Distribute that table first."
                )
            if only is None or name in only:
                self.notices.append(("NOTICE", f"table {name} is now a reference table, because a distributed table refers to it"))
                yield from self.make_reference(name)


def keyed_routines_sql(routines: Mapping[str, KeyedRoutine]) -> Template:
    return t"SELECT pilotfish.set_keyed_routines({msgspec.json.encode(routines).decode()})"


def shard_tables_sql(tables: Sequence[tuple[str, str, bytes]]) -> Template:
    """For empty tables, each with its key and the result of pilotfish.floors."""
    entries = [(name, key, partition_stem(name), msgspec.Raw(floors)) for name, key, floors in tables]
    return t"SELECT pilotfish.shard_tables({msgspec.json.encode(entries).decode()})"
