"""Runs the HTTP prefetcher. The object cache runs its own, whose metrics are reported here too."""

from pathlib import Path
from random import SystemRandom

from agent.features.prefetch.metrics import prefetch_metrics
from agent.features.prefetch.spec import PREFETCHER, policies
from agent.framework.config import Settings
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.proxy.cache.prefetch import Prefetcher


class PrefetchFeature(Feature):
    def reconfigure(self, settings: Settings) -> None:
        agent, wanted = self.agent, policies(settings)
        prefetcher = agent.get(PREFETCHER)
        if prefetcher is None:
            if not wanted:
                return
            prefetcher = agent.provide(PREFETCHER, Prefetcher(agent.path, lambda: agent.addresses["egress"][0], SystemRandom().randrange))
        prefetcher.install({name: (policy, Path(policy.model).read_bytes() if policy.model else b"") for name, policy in wanted.items()})
        agent.memory.tables["prefetch"] = list(prefetcher.services.values())

    def collect(self, families: Families) -> None:
        prefetch_metrics(families, self.agent)

    async def stop(self) -> None:
        if (prefetcher := self.agent.get(PREFETCHER)) is not None:
            await prefetcher.stop()
