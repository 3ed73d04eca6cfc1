"""Runs the database supervisor on the leading coordinator, and serves its status."""

import asyncio
from typing import TYPE_CHECKING

import msgspec
from aiohttp import web

from agent.core.text import plural
from agent.database.messages import DatabaseStatus
from agent.fleet.control.core.health import Finding
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.store.interfaces import Term
from agent.runtime.routes import Route

if TYPE_CHECKING:
    from agent.database.admin.supervisor import Supervisor


class DatabasePart(Part):
    name = "database"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._supervisor: Supervisor | None = None
        self._attached = asyncio.Event()

    def attach(self, supervisor: Supervisor) -> None:
        """Called if the coordinator's configuration has a `database` section."""
        self._supervisor = supervisor
        self._attached.set()
        self.context.checks["partitioning"] = lambda: _check_health(supervisor.status)

    async def lead(self, term: Term) -> None:
        # The shards' operator lock, not the term, fences a former leader.
        await self._attached.wait()
        assert self._supervisor is not None
        await self._supervisor.run()

    @Route("GET", "/v1/database", "viewer", "PostgreSQL shards: sizes, load, hot keys and moves", DatabaseStatus)
    async def _show(self, request: web.Request) -> web.StreamResponse:
        return web.json_response(msgspec.to_builtins(self._supervisor.status if self._supervisor else DatabaseStatus()))


def _check_health(status: DatabaseStatus) -> Finding:
    failures = [f"shard {shard.name} is down" for shard in status.shards if not shard.up]
    summary = f"{len(status.shards) - len(failures)} of {plural(len(status.shards), 'shard')} up"
    if status.partial_transactions:
        failures.append(f"{plural(status.partial_transactions, 'transaction')} committed on only some shards")
    return Finding(summary, [status.error] if status.error else [], failures)
