"""Tracks hot objects and exchanges them with cluster members."""

from typing import TYPE_CHECKING, Final

from agent.cache.objects.hot import HotObjects
from agent.cluster.member_queries import hot_object_rates
from agent.features.cluster.spec import CLUSTER
from agent.features.tiers.spec import TIERS
from agent.framework.context import AgentContext
from agent.runtime.ticks import until_tick

if TYPE_CHECKING:
    from agent.cache.objects.core.config import HotConfig
    from agent.cache.objects.service import ObjectService
    from agent.cluster.node import ClusterNode

POLL_S: Final = 1.0
MEMBERS_SCANNED_PER_S: Final = 500
"""Rate at which members' hot-key reports are read. Each takes about ten microseconds."""


def start_hot(agent: AgentContext, config: HotConfig, service: ObjectService) -> HotObjects:
    """Count reads and replicate hot objects until the service stops."""
    hot = HotObjects(service, config, agent.random)
    service.observers.append(lambda namespace, key, layer, size, cost_ms: hot.observe(namespace, key, layer))
    node = agent.get(CLUSTER)
    if node is not None:
        node.publisher.hot_object_rates = hot.gossip_report
        _listen(agent, node, hot)
    if tiers := agent.get(TIERS):
        hot.tier_name = tiers[0].names.record
    service.hot = hot.status_json
    service.endings.append(hot.stop)
    hot.start()
    return hot


def _listen(agent: AgentContext, node: ClusterNode, hot: HotObjects) -> None:
    def poll() -> None:
        if hot.stopped:
            return
        hot.set_peer_reports(hot_object_rates(node))
        interval_s = max(POLL_S, len(node.peers.live) // MEMBERS_SCANNED_PER_S)
        agent.loop.call_later(until_tick(agent.loop.time(), interval_s), poll)

    agent.loop.call_later(POLL_S, poll)
