"""Warns when etcd is not being compacted. Compaction affects all of etcd's clients, so it is left to the operator."""

import asyncio
from typing import Final

from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.store.etcd import EtcdStore
from agent.fleet.coordinator.store.interfaces import StoreError

REVISIONS_MAX: Final = 10_000
INTERVAL_S: Final = 24 * 3600.0
RETRY_S: Final = 60.0


class EtcdCompactionPart(Part):
    name = "etcd_compaction"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._probe = 1
        """A revision that should be compacted by the next check."""

    async def serve(self) -> None:
        while isinstance(self.context.store, EtcdStore):
            try:
                await self.check(self.context.store)
            except StoreError:
                await asyncio.sleep(RETRY_S)
            else:
                await asyncio.sleep(INTERVAL_S)

    async def check(self, store: EtcdStore) -> None:
        current = await store.revision()
        if current - self._probe < REVISIONS_MAX:
            return
        if await store.is_compacted(self._probe):
            self._probe = current
        else:
            text = "etcd rejects writes once old revisions fill its quota: start it with --auto-compaction-retention=1h"
            self.context.log.warning("etcd_not_compacted", revisions=current - self._probe, text=text)
