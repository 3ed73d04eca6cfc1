"""Runs the Redis tiers and logs their breaker and topology changes."""

from agent.cache.objects.core.guards import Guards
from agent.cache.redis.breaker import STATE_NAMES
from agent.cache.redis.config import TiersConfig
from agent.cache.redis.interfaces import TierError
from agent.cache.redis.node import QUIET_S, Node
from agent.cache.redis.tier import RedisTier
from agent.cache.redis.tracking import Tracker
from agent.features.coordinator.spec import COORDINATOR
from agent.features.tiers.metrics import tier_metrics, tier_rows
from agent.features.tiers.spec import TIERS
from agent.framework.config import Settings
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.runtime.log import Logger


class TiersFeature(Feature):
    def setup(self, settings: Settings) -> None:
        self.tiers = self.agent.provide(TIERS, make_tiers(settings.tiers, self.agent.log))

    async def start(self) -> None:
        for tier in self.tiers:
            if tier.client.node_pool.tracker is None:  # without the object cache, only the purge logs are tracked
                tier.client.track(Tracker(Guards(QUIET_S), QUIET_S, lambda names: None))
            tier.start()

    def started(self) -> None:
        config = self.agent.settings.tiers
        coordinator = self.agent.get(COORDINATOR)
        if config.rebalance is not None and coordinator is not None:
            from agent.features.tiers.part import RedisPart

            next(part for part in coordinator.parts if isinstance(part, RedisPart)).attach(config, config.rebalance)

    def collect(self, families: Families) -> None:
        tier_metrics(families, self.tiers)

    def status(self) -> dict[str, object]:
        return {"tiers": tier_rows(self.tiers)}

    async def stop(self) -> None:
        for tier in self.tiers:
            await tier.close()


def make_tiers(config: TiersConfig, log: Logger) -> list[RedisTier]:
    """Build the configured tiers, L2 first, without starting them. Breaker changes and discovery failures are logged."""
    tiers = []
    for name in ("l2", "l3"):
        tier_config = getattr(config, name)
        if tier_config is not None:
            tier = RedisTier(name, tier_config)
            journal = _TierLogger(name, log)
            tier.client.node_pool.changed = journal.changed
            tier.client.node_pool.on_topology_error = journal.on_topology_error
            tier.client.denials.on_denied = journal.command_denied
            tier.on_script_error = journal.script_failed
            tiers.append(tier)
    return tiers


class _TierLogger:
    """Logs tier events, ignoring repeated notifications of the same breaker state."""

    def __init__(self, tier: str, log: Logger) -> None:
        self._tier = tier
        self._log = log
        self._logged_states: dict[tuple[str, str], int] = {}

    def changed(self, node: Node) -> None:
        for calls, breaker in (("reads", node.reads), ("writes", node.writes)):
            key = (node.name, calls)
            if self._logged_states.get(key, 0) == breaker.state:
                continue
            self._logged_states[key] = breaker.state
            write = self._log.info if breaker.why is None else self._log.warning
            reason = node.refused or breaker.why or ""
            write("tier breaker " + STATE_NAMES[breaker.state], tier=self._tier, node=node.name, calls=calls, why=reason)

    def command_denied(self, command: str, error: str) -> None:
        self._log.warning("tier denied a command", tier=self._tier, command=command, error=error)

    def script_failed(self, error: str) -> None:
        self._log.warning("tier rejected a write", tier=self._tier, error=error)

    def on_topology_error(self, trouble: TierError | None) -> None:
        """Log that Sentinel or Redis Cluster cannot name the primary, or (None) that it can again."""
        if trouble is None:
            self._log.info("tier primary known", tier=self._tier)
        else:
            self._log.warning("tier primary unknown", tier=self._tier, why=str(trouble))
