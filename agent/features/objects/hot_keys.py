"""Tracks hot objects and exchanges them with cluster members."""

from typing import TYPE_CHECKING, Final

from agent.cluster.member_queries import objects_asked
from agent.features.cluster.spec import CLUSTER
from agent.features.tiers.spec import TIERS
from agent.framework.context import AgentContext
from agent.objects.hot import HotObjects

if TYPE_CHECKING:
    from agent.cluster.node import ClusterNode
    from agent.core.objects.config import HotConfig
    from agent.objects.service import ObjectService

LOOK_S: Final = 1.0
LOOK_MEMBERS_A_SECOND: Final = 500
"""Rate at which members' hot-key reports are read. Each takes about ten microseconds."""


def start_hot(agent: AgentContext, config: "HotConfig", service: "ObjectService") -> HotObjects:
    """Count reads and replicate hot objects until the service stops."""
    hot = HotObjects(service, config, agent.random)
    service.observers.append(lambda namespace, key, layer, size, cost_ms: hot.observe(namespace, key, layer))
    node = agent.get(CLUSTER)
    if node is not None:
        node.publisher.objects_asked = hot.told
        _listen(agent, node, hot)
    if tiers := agent.get(TIERS):
        hot.tier_name = tiers[0].names.record
    service.hot = hot.shown
    service.endings.append(hot.stop)
    hot.start()
    return hot


def _listen(agent: AgentContext, node: "ClusterNode", hot: HotObjects) -> None:
    def poll() -> None:
        if hot.stopped:
            return
        hot.hear(objects_asked(node))
        agent.loop.call_later(max(LOOK_S, len(node.peers.live) / LOOK_MEMBERS_A_SECOND), poll)

    agent.loop.call_later(LOOK_S, poll)
