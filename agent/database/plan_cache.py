"""Plans statements, and caches the results for one version of the schema."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from typing import Any, Final

from agent.core.table_budget import TABLES_BYTES_MAX
from agent.database.routing import RoutingTable
from agent.database.sql import literals
from agent.database.sql.errors import SqlError
from agent.database.sql.long_lists import split_script
from agent.database.sql.plan import Arguments, StatementPlan
from agent.database.sql.planner import plan_with_introspection
from agent.database.sql.shard_map import ShardMap
from agent.database.sql.type_oids import Conversions

INLINE_BYTES_MAX: Final = 4096
"""Longer statements are parsed in a thread, so that they do not stall other traffic."""
LARGE_BYTES: Final = 65_536
_LARGE_STATEMENTS: Final = ThreadPoolExecutor(1, "sql planner")
_SHAPE_BYTES_MAX: Final = 16 * 1024
_ENTRY_BYTES: Final = 1024
_KEY_SOURCE_BYTES: Final = 256
_ENTRY_SHARE_MAX: Final = 1 / 16
_versions: Final = count()


async def parsing[T](sql: bytes, work: Callable[[], T]) -> T:
    """Run work on a statement's syntax tree. A fault in it fails the statement, and not the client's connection."""
    try:
        return work() if len(sql) <= INLINE_BYTES_MAX else await _in_thread(sql, work)
    except (LookupError, AttributeError, TypeError, ValueError, StopIteration) as error:
        raise SqlError("XX000", f"the shard router cannot plan this statement: {error!r}", "Please report it.") from error


async def _in_thread[T](sql: bytes, work: Callable[[], T]) -> T:
    """Large statements share one thread, so that only one of their syntax trees exists at a time, and others do not wait for them."""
    executor = _LARGE_STATEMENTS if len(sql) > LARGE_BYTES else None
    return await asyncio.get_running_loop().run_in_executor(executor, work)


async def split_statements(sql: bytes) -> list[bytes]:
    if b";" not in sql.rstrip(b"; \n"):
        return [sql]
    statements = await parsing(sql, lambda: split_script(sql))
    return statements if len(statements) > 1 else [sql]


class PlanCache:
    """The router shares one. A transaction that has changed the schema has its own."""

    def __init__(self, table: RoutingTable) -> None:
        self.table = table
        self.rewrites: dict[bytes, Any] = {}
        """Plans for statements on several shards."""
        self.type_names: dict[tuple[int, int], bytes] = {}
        self.type_oids: dict[str, Conversions] = {}
        """By shard, the conversions to the home shard's OIDs and back."""
        self.used_bytes = 0
        self.bytes_max = TABLES_BYTES_MAX
        self._plans: dict[bytes, StatementPlan] = {}

    def use(self, shard_map: ShardMap) -> None:
        """Switch to a map, and drop the plans that it makes invalid."""
        table, old = self.table, self.table.map
        if table.schema_version < 0 or _planning_inputs(old) != _planning_inputs(shard_map):
            self.clear()
            for cache in (self.type_names, self.type_oids, table.translators):
                cache.clear()
            table.schema_version = next(_versions)
        elif bool(old.step) != bool(shard_map.step):
            self.rewrites.clear()
        table.map = shard_map
        table.owners = shard_map.owners
        table.home = shard_map.home
        table.custom_types = shard_map.schema.custom_types

    def clear(self) -> None:
        for cache in (self._plans, self.rewrites, self.table.plans_by_shape, self.table.unnamed_statements):
            cache.clear()
        self.used_bytes = 0

    def resize(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        if self.used_bytes > bytes_max:
            self.clear()

    def store[T](self, cache: dict[bytes, T], key: bytes, value: T) -> T:
        """Add an entry to one of the caches. They share a size limit, at which all are emptied, so a very large one is left out."""
        key_sources = len(value.keys) if isinstance(value, StatementPlan) else 0
        size = _ENTRY_BYTES + 3 * len(key) + _KEY_SOURCE_BYTES * key_sources
        if size > self.bytes_max * _ENTRY_SHARE_MAX:
            return value
        if key not in cache:
            self.resize(self.bytes_max)
            self.used_bytes += size
        cache[key] = value
        return value

    async def _make(self, sql: bytes, found: dict[int, tuple[int, bytes | None]] | None = None) -> StatementPlan:
        while True:
            version, shard_map = self.table.schema_version, self.table.map
            plan = await parsing(sql, partial(plan_with_introspection, sql, shard_map, found))
            if version == self.table.schema_version:
                return plan

    async def plan(self, sql: bytes) -> StatementPlan:
        return self._plans.get(sql) or self.store(self._plans, sql, await self._make(sql))

    async def plan_with_literals(self, sql: bytes) -> tuple[StatementPlan, Arguments]:
        """Plan a simple query, treating its literals as arguments."""
        arguments = Arguments()
        offsets: list[int] = []
        shape = literals.extract(sql, arguments.values, offsets) if len(sql) <= _SHAPE_BYTES_MAX else b""
        if not shape:
            return await self.plan(sql), Arguments()
        plan = self.table.plans_by_shape.get(shape) or self._plans.get(b"\0" + sql)
        if plan is None:
            plan = await self._make(sql, dict(zip(offsets, enumerate(arguments.values), strict=True)))
            if plan.is_reusable():
                self.store(self.table.plans_by_shape, shape, plan)
            else:
                self.store(self._plans, b"\0" + sql, plan)
        return plan, arguments


def _planning_inputs(shard_map: ShardMap) -> tuple[object, ...]:
    return shard_map.schema.version, shard_map.distributing, shard_map.adding
