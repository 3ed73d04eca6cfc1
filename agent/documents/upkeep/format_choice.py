"""Decides whether a store with a single log keeps it, and drives its upgrade. Runs on the event loop."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final

from agent.documents.engine.jobs import Phase
from agent.documents.legacy.upgrade import UPGRADE
from agent.documents.replication.core.messages import READS_ARCHIVE
from agent.documents.replication.network import Advertisement
from agent.documents.service import DocumentService
from agent.documents.status import Status
from agent.documents.storage.database import UNPARTITIONED
from agent.documents.store import UNDECIDED
from agent.documents.stored_names import FlagPrefix
from agent.runtime.api.errors import NO, ApiError

UPGRADE_PAUSE_S: Final = 0.005
"""Lets the other agents' writes take the lock between steps."""


class FormatChoice:
    """A new store takes the format of the cluster's existing replicas, and otherwise the partitioned one."""

    def __init__(self, service: DocumentService, status: Status, on_upgraded: Callable[[], Awaitable[None]]) -> None:
        self._service = service
        self._status = status
        self._worker = service.worker
        self._engine = service.worker.engine
        self._on_upgraded = on_upgraded

    @property
    def is_undecided(self) -> bool:
        return UNDECIDED in self._service.state.flags

    @property
    def is_upgrade_ordered(self) -> bool:
        return UPGRADE in self._service.state.flags

    @property
    def may_change(self) -> bool:
        return self._service.state.format == UNPARTITIONED

    async def advance(self, stores: list[Advertisement], *, is_first: bool) -> None:
        """Take the next step in choosing or upgrading the format.

        `stores` are the other agents' stores. With `is_first`, this one may start the cluster.
        """
        if not self.may_change:
            return
        others_upgrade = any(store.upgrades for store in stores)
        if self.is_undecided:
            await self._decide([store for store in stores if not store.joining], is_first=is_first)
        elif self.is_upgrade_ordered or (others_upgrade and not self._obstacle()):
            await self._upgrade()

    async def order_upgrade(self) -> None:
        """Record the order. This agent carries it out, and the other replicas follow. Raises ApiError."""
        if self.is_upgrade_ordered:
            return
        if obstacle := self._obstacle():
            raise ApiError(409, "conflict", obstacle, NO)

        def order() -> None:
            self._engine.store.execute("INSERT INTO @flags VALUES (?, '') ON CONFLICT DO NOTHING", UPGRADE)
            self._engine.store.load_flags()

        await self._worker.submit(order, Phase.WRITE)

    async def compact_erasures(self) -> None:
        """Let a store from an earlier release archive its erasure records, as a new one does. Raises ApiError."""
        state = self._service.state
        if not state.has_partitions:
            raise ApiError(409, "conflict", "run `pilotfish documents upgrade` first", NO)
        if older := sorted(name for name, protocol in state.protocols.items() if protocol < READS_ARCHIVE):
            raise ApiError(409, "conflict", f"upgrade these agents first: {', '.join(older)}", NO)
        await self._worker.submit(lambda: self._engine.store.set_flag(FlagPrefix.ARCHIVES_ERASURES, "upgraded"), Phase.WRITE)

    async def _decide(self, existing: list[Advertisement], *, is_first: bool) -> None:
        service = self._service
        others_stay = any(store.format == UNPARTITIONED and not store.upgrades for store in existing)
        shares_without_cluster = service.network is None and service.database.shared
        if others_stay or shares_without_cluster:
            await self._worker.submit(lambda: self._engine.store.clear_flag(UNDECIDED), Phase.WRITE)
        elif existing or is_first:
            await self._upgrade()

    async def _upgrade(self) -> None:
        is_new = self.is_undecided
        while self.may_change:
            await self._worker.submit(self._engine.upgrade_step, Phase.ALONE)
            await asyncio.sleep(0 if is_new else UPGRADE_PAUSE_S)
        if not is_new:
            self._service.log.info("documents_upgraded", format=self._service.state.format)
        await self._on_upgraded()

    def _obstacle(self) -> str:
        """Why the store cannot be upgraded to the partitioned format now. Empty if it can."""
        service = self._service
        if service.network is None:
            return "agents that share a partitioned database need `cluster`" if service.database.shared else ""
        old = {name for name, agent in service.network.agents.items() if agent.store.is_old}
        for known in service.replicas:
            if known.progress.holds is None and not self._status.is_lost(known):
                old.add(known.label())
        if not old:
            return ""
        names = ", ".join(sorted(old)[:10])
        return f"upgrade these agents first, which run version 0.2: {names}"
