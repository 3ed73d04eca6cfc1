"""Runs the object cache and registers its application API routes."""

import os
from random import SystemRandom
from typing import TYPE_CHECKING, Final

from agent.cache.objects import endpoints
from agent.cache.objects.api import ObjectsApi
from agent.cache.objects.service import ObjectService
from agent.features.api.spec import API
from agent.features.objects.coherence import start_coherence
from agent.features.objects.coherence_metrics import coherence_metrics, coherence_row
from agent.features.objects.hot_keys import start_hot
from agent.features.objects.metrics import object_metrics, object_row
from agent.features.objects.spec import OBJECTS
from agent.features.tiers.spec import TIERS
from agent.framework.context import AgentContext
from agent.framework.feature import Feature
from agent.framework.metrics import Families

if TYPE_CHECKING:
    from agent.cache.objects.coherence import Coherence
    from agent.cache.objects.core.config import ObjectsConfig
    from agent.runtime.api.server import ApiServer

ORIGIN_BYTES: Final = 48
REGION_BYTES: Final = 64
DRAIN_S_MIN: Final = 1.0
"""Queued writes get at least this long to reach a tier, even if connections used up the drain timeout."""


class ObjectsFeature(Feature):
    async def start(self) -> None:
        agent = self.agent
        assert agent.settings.objects is not None
        self.service, self.coherence = start_objects(agent, agent.settings.objects, agent.require(API))
        agent.provide(OBJECTS, self.service)

    def started(self) -> None:
        self.coherence.start()  # needs running tiers

    def collect(self, families: Families) -> None:
        object_metrics(families, self.service)
        coherence_metrics(families, self.coherence)

    def status(self) -> dict[str, object]:
        return {"objects": object_row(self.service), "coherence": coherence_row(self.coherence)}

    async def drain(self, deadline: float) -> None:
        self.coherence.flush_relayed()
        left = await self.service.drain(max(deadline - self.agent.loop.time(), DRAIN_S_MIN))
        left += await self.coherence.drain(max(deadline - self.agent.loop.time(), DRAIN_S_MIN))
        if left:
            self.agent.log.warning("writes of objects that the tiers did not take are lost", writes=left)

    async def stop(self) -> None:
        await self.coherence.close()
        await self.service.stop()


def start_objects(agent: AgentContext, config: ObjectsConfig, server: ApiServer) -> tuple[ObjectService, Coherence]:
    """Start the object service on the agent's tiers and register its API routes."""
    region, writer = _truncate(agent.settings.agent.region, REGION_BYTES), origin(agent.agent_id)
    tiers = agent.get(TIERS)
    service = ObjectService(config, tiers or [], region, writer)
    coherence = start_coherence(agent, config, service, region, writer)
    if config.hot.keys:
        start_hot(agent, config.hot, service)
    if config.ahead is not None:
        from agent.cache.objects.prefetch import ObjectPrefetcher

        ahead = service.ahead = ObjectPrefetcher(service, config.ahead, SystemRandom().randrange)
        service.observers.append(lambda namespace, key, layer, size, cost_ms: ahead.observe(namespace, key, layer, size))
        service.endings.append(ahead.stop)
    server.mount(endpoints.API, ObjectsApi(service, server))
    service.start()
    return service, coherence


def origin(agent_id: str) -> str:
    """Return a writer ID unique to this process. The clock is lost on restart, so earlier stamps must count as another writer's."""
    return f"{_truncate(agent_id, ORIGIN_BYTES)}.{os.urandom(4).hex()}"


def _truncate(text: str, size_bytes: int) -> str:
    return text.encode("utf-8", "replace")[:size_bytes].decode("utf-8", "ignore")
