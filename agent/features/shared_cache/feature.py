"""Runs the shared cache, and delays readiness until it is warm."""

from agent.features.cluster.spec import CLUSTER
from agent.features.shared_cache.metrics import sharing_metrics
from agent.features.shared_cache.service import SharedCache
from agent.features.shared_cache.spec import SHARED_CACHE
from agent.framework.config import Settings
from agent.framework.feature import Feature
from agent.framework.metrics import Families


class SharedCacheFeature(Feature):
    async def start(self) -> None:
        agent = self.agent
        self.cache = agent.provide(SHARED_CACHE, SharedCache(agent, agent.settings, agent.get(CLUSTER)))
        await self.cache.start()

    def reconfigure(self, settings: Settings) -> None:
        if (cache := self.agent.get(SHARED_CACHE)) is not None:
            cache.install()

    def not_ready(self) -> str:
        cache = self.agent.get(SHARED_CACHE)  # gossip checks readiness before this feature has started
        return cache.warming if cache is not None else ""

    def collect(self, families: Families) -> None:
        sharing_metrics(families, self.cache)

    def withdraw(self) -> float:
        self.cache.withdraw()
        return 0.0

    def reinstate(self) -> None:
        self.cache.reinstate()

    async def drain(self, deadline: float) -> None:
        await self.cache.drain(deadline)

    async def stop(self) -> None:
        await self.cache.stop()
