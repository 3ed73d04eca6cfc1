"""Plans and rewrites statements, and caches the results for one schema version."""

import asyncio
from collections.abc import Callable
from typing import Final, TypeVar

from agent.core.sql import literals, syntax
from agent.core.sql.plan import Arguments, Plan
from agent.core.sql.planner import plan_statement
from agent.core.sql.rewrite import cross_shard_read
from agent.database.routing import RoutingTable

INLINE_BYTES_MAX: Final = 4096
"""Longer statements are parsed in a thread, so that they do not stall other traffic."""
_CACHE_BYTES_MAX: Final = 8 * 1024 * 1024
_ENTRY_BYTES: Final = 1024
T = TypeVar("T")


async def parsing(sql: bytes, work: Callable[[], T]) -> T:
    return work() if len(sql) <= INLINE_BYTES_MAX else await asyncio.to_thread(work)


async def split_statements(sql: bytes) -> list[bytes]:
    statements = await parsing(sql, lambda: syntax.split(sql)) if b";" in sql.rstrip(b"; \n") else []
    return statements if len(statements) > 1 else [sql]


class PlanCache:
    def __init__(self, table: RoutingTable) -> None:
        self._table = table
        self._plans: dict[bytes, Plan] = {}
        self._rewrites: dict[bytes, bytes] = {}
        self._bytes = 0

    def clear(self) -> None:
        for cache in (self._plans, self._rewrites, self._table.plans_by_shape, self._table.unnamed_statements):
            cache.clear()
        self._bytes = 0

    def store(self, cache: dict[bytes, T], key: bytes, value: T) -> T:
        if key not in cache:
            if self._bytes > _CACHE_BYTES_MAX:
                self.clear()
            self._bytes += _ENTRY_BYTES + len(key) + (len(value) if isinstance(value, bytes) else len(key))
        cache[key] = value
        return value

    async def _cached(self, cache: dict[bytes, T], sql: bytes, make: Callable[[], T]) -> T:
        while sql not in cache:
            version = self._table.schema_version
            value = await parsing(sql, make)
            if version == self._table.schema_version:
                self.store(cache, sql, value)
        return cache[sql]

    async def plan(self, sql: bytes) -> Plan:
        return await self._cached(self._plans, sql, lambda: plan_statement(sql, self._table.map))

    async def cross_shard_sql(self, sql: bytes) -> bytes:
        return await self._cached(self._rewrites, sql, lambda: cross_shard_read(sql, self._table.map).sql)

    async def plan_with_literals(self, sql: bytes) -> tuple[Plan, Arguments]:
        """Plan a simple query, treating its literals as arguments."""
        arguments = Arguments()
        offsets: list[int] = []
        shape = literals.extract(sql, arguments.values, offsets) if len(sql) <= INLINE_BYTES_MAX else b""
        if not shape:
            return await self.plan(sql), Arguments()
        plan = self._table.plans_by_shape.get(shape) or self._plans.get(sql)
        if plan is None:
            plan = plan_statement(sql, self._table.map, dict(zip(offsets, enumerate(arguments.values), strict=True)))
            if plan.is_reusable():
                self.store(self._table.plans_by_shape, shape, plan)
            elif not plan.keys:
                self.store(self._plans, sql, plan)
        return plan, arguments
