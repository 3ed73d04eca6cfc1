"""Runs the object cache and registers its application API routes."""

from functools import partial
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Final

from agent.cache.objects import endpoints
from agent.cache.objects.api import ObjectsApi
from agent.cache.objects.coherence import Coherence, Watch
from agent.cache.objects.core.guards import Guards
from agent.cache.objects.core.origin import new_origin, truncated
from agent.cache.objects.hot import HotObjects
from agent.cache.objects.isolation import Isolation
from agent.cache.objects.placement import Placement
from agent.cache.objects.region_stream import STREAM_ENTRIES, StreamConsumer, StreamPublisher, StreamStats
from agent.cache.objects.service import ObjectService
from agent.features.api.spec import API
from agent.features.cluster.spec import CLUSTER, MESH
from agent.features.consensus.spec import STATE
from agent.features.objects.coherence_metrics import coherence_metrics, coherence_row
from agent.features.objects.metrics import object_metrics, object_row
from agent.features.objects.old_release import OldRelease
from agent.features.objects.spec import OBJECTS
from agent.features.tiers.spec import TIERS
from agent.framework.context import AgentContext
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.runtime.pod import pod_namespace
from agent.runtime.ticks import until_tick

if TYPE_CHECKING:
    from agent.cache.objects.core.config import HotConfig, ObjectsConfig
    from agent.cache.redis.tier import RedisTier
    from agent.cluster.node import ClusterNode

REGION_BYTES: Final = 64
DRAIN_S_MIN: Final = 1.0
"""Queued writes get at least this long to reach a tier, even if connections used up the drain timeout."""
POLL_S: Final = 1.0
MEMBERS_SCANNED_PER_S: Final = 500
"""Rate at which members' hot-key reports are read. Each takes about ten microseconds."""


def start_hot(agent: AgentContext, config: HotConfig, service: ObjectService) -> HotObjects:
    """Count reads, and exchange hot objects with cluster members, until the service stops."""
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
        hot.set_peer_reports(node.hot_object_rates())
        interval_s = max(POLL_S, len(node.peers.live) // MEMBERS_SCANNED_PER_S)
        agent.loop.call_later(until_tick(agent.loop.time(), interval_s), poll)

    agent.loop.call_later(POLL_S, poll)


def start_coherence(agent: AgentContext, config: ObjectsConfig, service: ObjectService, region: str, origin: str) -> Coherence:
    """Connect the object cache to its invalidation sources: Redis tiers, gossip, consensus and other regions.

    Call before the tiers start, because their connections enable invalidation tracking when they open.
    """
    mesh, node, state = agent.get(MESH), agent.get(CLUSTER), agent.get(STATE)
    tiers = agent.get(TIERS) or []

    def broadcast(kind: str, host: bytes, value: bytes, is_for_tiers: bool) -> None:
        if node is not None:
            node.invalidate(kind, host, value, soft=not is_for_tiers)

    coherence = Coherence(service, broadcast if node is not None and config.coherence.gossip else None)
    if node is not None:
        coherence.is_alone = lambda: not node.peers.live
        coherence.is_linked = lambda: bool(node.regions.names)
        service.conditional_puts.has_members = lambda: bool(node.peers.live) or any(map(node.has_failed, node.since))
        service.conditional_puts.has_joined = partial(_knows_regions, node)
        service.conditional_puts.has_regions = lambda: config.coherence.regions and _has_regions(node)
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


def start_isolation(agent: AgentContext, service: ObjectService, old_release: OldRelease) -> Isolation:
    """Keep this Kubernetes namespace's objects apart, and watch for what remains of 0.9."""
    service.endings.append(old_release.stop)
    isolation = Isolation(service, agent.agent_id)
    isolation.has_old_agent = old_release.has_agent
    isolation.has_asked_tiers = old_release.has_asked_tiers
    isolation.may_hold = old_release.may_hold
    return isolation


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

    tracker = Tracker(Guards(config.coherence.horizon), config.coherence.beat_s, lambda names: coherence.changed(watch, names))
    tracker.on_refused = lambda text: agent.log.warning("tier tells of no changes", tier=tier.name, why=text)
    watch = Watch(tier.name, tracker, Untracker(tier.client, tracker), lambda key: tier.names.record(*key), tier.names.key)
    tier.client.track(tracker)
    return watch


def _join_regions(
    agent: AgentContext, config: ObjectsConfig, coherence: Coherence, tiers: dict[str, RedisTier], region: str, origin: str
) -> None:
    from agent.cache.redis.tier import sweep

    l3 = tiers["l3"]
    stats = coherence.stream_stats = StreamStats()

    def log_event(event: str) -> None:
        if event == "gap":
            agent.log.warning("regions' writes may have been missed: L2 is swept of what they share", region=region, place=stats.place)
        else:
            agent.log.info("reads other regions' writes", region=region)

    stats.on_event = log_event
    coherence.publisher = StreamPublisher(region, l3.client, l3.names.stream, STREAM_ENTRIES, stats)
    l2 = tiers.get("l2")
    if l2 is None:
        return  # every agent reads L3 directly and receives its invalidations
    coherence.placement = Placement(coherence.service, region, l2.client, l2.names.consumer_prefix)
    coherence.service.reader.on_l3_read = coherence.placement.on_l3_read

    async def sweep_near() -> None:
        await sweep(l2, lambda key: coherence.swept(key.namespace))

    coherence.listener = StreamConsumer(
        region,
        origin,
        l2.client,
        l3.client,
        l2.names.consumer_prefix,
        l3.names.stream,
        coherence.publisher,
        config.coherence.region_horizon,
        config.coherence.beat_s,
        partial(coherence.apply_remote, l2),
        sweep_near,
        Random(),
        stats,
    )


class ObjectsFeature(Feature):
    async def start(self) -> None:
        agent, config = self.agent, self.agent.settings.objects
        assert config is not None
        server = agent.require(API)
        region, writer = truncated(agent.settings.agent.region, REGION_BYTES), new_origin(agent.agent_id, pod_namespace())
        tiers = agent.get(TIERS)
        service = self.service = ObjectService(config, tiers or [], region, writer, kubernetes_namespace=pod_namespace())
        self.coherence = start_coherence(agent, config, service, region, writer)
        start_hot(agent, config.hot, service)
        if config.ahead is not None:
            from agent.cache.objects.prefetch import ObjectPrefetcher

            ahead = service.ahead = ObjectPrefetcher(service, config.ahead, SystemRandom().randrange)
            service.observers.append(lambda namespace, key, layer, size, cost_ms: ahead.observe(namespace, key, layer, size))
            service.endings.append(ahead.stop)
            agent.memory.tables["object prefetch"] = [ahead.planner]
        self.old_release = OldRelease(agent.get(CLUSTER), tiers or [], agent.agent_id, service.kubernetes_namespace, agent.log)
        server.mount(endpoints.API, ObjectsApi(service, server, start_isolation(agent, service, self.old_release)))
        service.start()
        agent.provide(OBJECTS, service)

    def started(self) -> None:
        self.coherence.start()  # both need running tiers
        self.old_release.start()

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
