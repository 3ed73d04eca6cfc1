"""Runs the shard router, and the supervisor unless a coordinator does."""

import asyncio
from typing import TYPE_CHECKING

from agent.database.backends import Backends
from agent.database.listener import Listener
from agent.database.recovery import recover_transactions
from agent.database.watcher import watch_map
from agent.features.coordinator.spec import COORDINATOR
from agent.features.database import metrics
from agent.features.database.status import RouterStatus
from agent.framework.config import Settings
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.proxy.addresses import parse_address

if TYPE_CHECKING:
    from agent.database.admin.supervisor import Supervisor


class DatabaseFeature(Feature):
    _supervisor: Supervisor | None = None
    _swept_at = 0.0

    def setup(self, settings: Settings) -> None:
        assert settings.database is not None
        self._backends = Backends(settings.database, settings.agent.region, settings.agent.zone)
        self.agent.memory.tables["plans"] = [self._backends.plans]
        self._listener = Listener(self._backends, self.agent.log)
        if settings.coordinator is not None or settings.control is None:
            from agent.database.admin.supervisor import Supervisor  # only this needs psycopg

            self._supervisor = Supervisor(settings.database, self.agent.log)

    def reconfigure(self, settings: Settings) -> None:
        assert settings.database is not None
        self._backends.config = settings.database
        self._backends.update_addresses()
        if self._supervisor is not None:
            self._supervisor.config = settings.database

    async def start(self) -> None:
        agent, listen = self.agent, self._backends.config.listen
        address = parse_address(listen, 0)
        assert address is not None
        try:
            bound = f"{listen.rpartition(':')[0]}:{await self._listener.start(*address)}"
        except OSError as error:
            raise OSError(f"database: {error}") from None
        agent.addresses["database"] = [bound]
        agent.management_addresses.append(bound)
        agent.tasks.append(asyncio.create_task(watch_map(self._backends, agent.agent_id, agent.log)))
        agent.tasks.append(asyncio.create_task(recover_transactions(self._backends, agent.log)))

    def started(self) -> None:
        if self._supervisor is None:
            return
        if (coordinator := self.agent.get(COORDINATOR)) is None:
            self.agent.tasks.append(asyncio.create_task(self._supervisor.run()))
        else:
            from agent.features.database.part import DatabasePart

            next(part for part in coordinator.parts if isinstance(part, DatabasePart)).attach(self._supervisor)

    def tick(self, now: float) -> None:
        if now >= self._swept_at + 1:
            self._swept_at = now
            self._backends.sweep()

    def collect(self, families: Families) -> None:
        metrics.BACKENDS.collect(families, self._backends)
        metrics.LISTENER.collect(families, self._listener)
        if self._supervisor is not None and self._supervisor.status.shards:
            metrics.SUPERVISOR.collect(families, self._supervisor.status)

    def status(self) -> dict[str, object]:
        return {"database": RouterStatus(unavailable=self._backends.last_seen_down())}

    async def drain(self, deadline: float) -> None:
        await self._listener.drain(deadline)

    async def stop(self) -> None:
        self._backends.liveness.stop()
        await self._listener.stop()
        for pool in self._backends.pools():
            pool.sweep(close_all=True)
