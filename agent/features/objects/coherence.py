"""Connects the object cache to its invalidation sources: Redis tiers, gossip, consensus and other regions."""

from functools import partial
from random import Random
from typing import TYPE_CHECKING

from agent.cache.objects.coherence import Coherence, Watch
from agent.cache.objects.core.guards import Guards
from agent.cache.objects.placement import Placement
from agent.cache.objects.region_stream import StreamConsumer, StreamPublisher, StreamStats
from agent.cache.objects.service import ObjectService
from agent.features.cluster.spec import CLUSTER, MESH
from agent.features.consensus.spec import STATE
from agent.features.tiers.spec import TIERS
from agent.framework.context import AgentContext

if TYPE_CHECKING:
    from agent.cache.objects.core.config import ObjectsConfig
    from agent.cache.redis.tier import RedisTier
    from agent.cluster.node import ClusterNode


def start_coherence(agent: AgentContext, config: ObjectsConfig, service: ObjectService, region: str, origin: str) -> Coherence:
    """Call before the tiers start, because their connections enable invalidation tracking when they open."""
    mesh, node, state = agent.get(MESH), agent.get(CLUSTER), agent.get(STATE)
    tiers = agent.get(TIERS) or []

    def broadcast(kind: str, host: bytes, value: bytes, is_for_tiers: bool) -> None:
        if node is not None:
            node.invalidate(kind, host, value, soft=not is_for_tiers)

    coherence = Coherence(service, broadcast if node is not None and config.coherence.gossip else None)
    if node is not None:
        coherence.is_alone = lambda: not node.peers.live
        coherence.is_linked = lambda: bool(node.regions.names)
        service.arbiter.has_members = lambda: bool(node.peers.live) or any(map(node.has_failed, node.since))
        service.arbiter.has_joined = partial(_knows_regions, node)
        service.arbiter.has_regions = lambda: config.coherence.regions and _has_regions(node)
        node.on_region_missed = coherence.on_region_missed
    if mesh is not None:
        mesh.on_objects = coherence.on_gossip
        mesh.on_objects_missed = coherence.missed
    if state is not None:
        from agent.features.objects.version_oracle import ConsensusOracle

        service.version_oracle = ConsensusOracle(state)
    if tiers:
        coherence.watch([_watch(agent, config, coherence, tier) for tier in tiers])
    by_name = {tier.name: tier for tier in tiers}
    if config.coherence.regions and "l3" in by_name:
        _join_regions(agent, config, coherence, by_name, region, origin)
    return coherence


def _knows_regions(node: ClusterNode) -> bool:
    """A gateway learns of other regions from a second cluster, which it joins separately."""
    wan = node.gateway.wan if node.gateway is not None else None
    return node.has_joined() and (wan is None or wan.has_joined())


def _has_regions(node: ClusterNode) -> bool:
    """A gateway sees a region up to a second before it reports it."""
    return bool(node.regions.names or (node.gateway is not None and node.gateway.by_region()))


def _watch(agent: AgentContext, config: ObjectsConfig, coherence: Coherence, tier: RedisTier) -> Watch:
    from agent.cache.redis.tracking import Tracker
    from agent.cache.redis.untracking import Untracker

    tracker = Tracker(Guards(config.coherence.horizon), config.coherence.beat, lambda names: coherence.changed(watch, names))
    tracker.on_refused = lambda text: agent.log.warning("tier tells of no changes", tier=tier.name, why=text)
    watch = Watch(tier.name, tracker, Untracker(tier.client, tracker), lambda key: tier.names.record(*key), tier.names.key)
    tier.client.track(tracker)
    return watch


def _join_regions(
    agent: AgentContext, config: ObjectsConfig, coherence: Coherence, tiers: dict[str, RedisTier], region: str, origin: str
) -> None:
    from agent.cache.redis.sweep import sweep

    l3 = tiers["l3"]
    stats = coherence.stream_stats = StreamStats()

    def log_event(event: str) -> None:
        if event == "gap":
            agent.log.warning("regions' writes may have been missed: L2 is swept of what they share", region=region, place=stats.place)
        else:
            agent.log.info("reads other regions' writes", region=region)

    stats.on_event = log_event
    coherence.publisher = StreamPublisher(region, l3.client, l3.names.stream, config.coherence.stream_entries, stats)
    l2 = tiers.get("l2")
    if l2 is None:
        return  # every agent reads L3 directly and receives its invalidations
    near = l2
    coherence.placement = Placement(coherence.service, region, l2.client, l2.names.consumer_prefix)
    coherence.service.reader.on_l3_read = coherence.placement.on_l3_read

    async def sweep_near() -> None:
        await sweep(near, lambda key: coherence.swept(key.namespace))

    coherence.listener = StreamConsumer(
        region,
        origin,
        l2.client,
        l3.client,
        l2.names.consumer_prefix,
        l3.names.stream,
        coherence.publisher,
        config.coherence.region_horizon,
        config.coherence.beat,
        partial(coherence.apply_remote, l2),
        sweep_near,
        Random(),
        stats,
    )
