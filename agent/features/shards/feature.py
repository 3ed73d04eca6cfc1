"""Follows shard maps, and hands shards over before the agent leaves."""

from agent.features.control.spec import CONTROL
from agent.features.shards.metrics import shard_metrics
from agent.fleet.discovery.messages import DeclaredShards
from agent.fleet.shards.service import APPLICATION, Sharding
from agent.framework.config import Settings
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.proxy.routing.config import Service


class ShardsFeature(Feature):
    def setup(self, settings: Settings) -> None:
        self.sharding = Sharding(self.agent, self.agent.get(CONTROL), self._configured_services, self._declared_shards)
        self.agent.shard_uses = self.sharding.uses

    def _configured_services(self) -> dict[str, Service]:
        settings = self.agent.settings
        if settings.application is None:
            return settings.services
        return {**settings.services, APPLICATION: settings.application}

    def _declared_shards(self) -> DeclaredShards | None:
        """Return the Service's declaration, unless the agent's own file takes precedence."""
        application = self.agent.settings.application
        return self.agent.declared_shards if application is not None and application.shards is None else None

    async def start(self) -> None:
        self.agent.path.on_upgraded = self.sharding.on_upgraded

    def tick(self, now: float) -> None:
        self.sharding.tick(now)

    def needs_prompt_ticks(self) -> bool:
        return self.sharding.is_owner  # a request must stop when its lease ends

    def not_ready(self) -> str:
        return self.sharding.waiting

    def collect(self, families: Families) -> None:
        shard_metrics(families, self.sharding)

    async def hand_over(self) -> None:
        await self.sharding.hand_over()

    def handed_over(self) -> bool:
        return not self.sharding.owns_shards()
