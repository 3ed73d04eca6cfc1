"""Follows shard maps, and hands shards over before the agent leaves."""

from agent.features.shards.metrics import shard_metrics
from agent.fleet.shards.service import Sharding
from agent.framework.config import Settings
from agent.framework.feature import Feature
from agent.framework.metrics import Families


class ShardsFeature(Feature):
    def setup(self, settings: Settings) -> None:
        self.sharding = Sharding(self.agent)
        self.agent.shard_uses = self.sharding.uses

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
