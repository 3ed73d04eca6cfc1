"""Runs the cluster node and connects it to the proxy."""

import time
from typing import Final

from agent.cluster.gossip.facts import CacheUse
from agent.cluster.node import ClusterNode
from agent.features.cluster.metrics import cluster_metrics, mesh_metrics
from agent.features.cluster.spec import CLUSTER, MESH
from agent.framework.config import Settings
from agent.framework.context import AgentContext
from agent.framework.feature import Feature
from agent.framework.metrics import Families
from agent.proxy.addresses import parse_address
from agent.proxy.config import Announcement
from agent.proxy.mesh.service import Mesh
from agent.proxy.routing.endpoint import EndpointSpec
from agent.proxy.telemetry.counters import CLASSES, HIT, REVALIDATED, SHARED, STALE

ANSWERED = (HIT, STALE, REVALIDATED, SHARED)

JOINING_S: Final = 15.0
"""For this long after its start, the members that an agent meets are those of the fleet that it joins."""


class ClusterFeature(Feature):
    def setup(self, settings: Settings) -> None:
        assert settings.cluster is not None
        agent = self.agent
        self.mesh = agent.provide(MESH, Mesh(agent, settings.cluster.keep_endpoints, settings.agent.region, settings.agent.zone))
        self.node = agent.provide(CLUSTER, make_node(agent, settings))
        self.mesh.attach(self.node)
        self._second = 0
        self._joining_until = 0.0
        self._awaits_first_peer = settings.cluster.join_before_ready
        agent.discovered_endpoints = self.mesh.announced
        agent.purge_broadcaster = self.mesh
        agent.load_listeners.append(lambda load: self.mesh.report(load.ai, load.in_flight, load.queue, load.metrics, load.ttl_s))

    def reconfigure(self, settings: Settings) -> None:
        assert settings.cluster is not None
        self.node.reconfigure(settings.cluster)
        self.mesh.directory.keep_s = settings.cluster.keep_endpoints
        self.mesh.install(announced_specs(settings))

    async def start(self) -> None:
        self._joining_until = time.monotonic() + JOINING_S
        try:
            await self.node.start()
        except OSError as error:
            raise OSError(f"cluster.{error}") from None

    def started(self) -> None:
        self.node.admin_at(self.agent.admin_address)

    def tick(self, now: float) -> None:
        self._refuse_older_fleet()
        if int(now) != self._second:
            self._second = int(now)
            self.mesh.tick(now)
        if self._awaits_first_peer and self.node.swim.live_count > 1:
            self._awaits_first_peer = False

    def _refuse_older_fleet(self) -> None:
        """An agent that joins members of an unsupported release exits, which stops a rolling upgrade. One that already serves goes on."""
        if time.monotonic() < self._joining_until and (refusal := self.node.refusal()):
            self._joining_until = 0.0
            self.agent.refuse_to_run(refusal)

    def needs_prompt_ticks(self) -> bool:
        return self._awaits_first_peer

    def not_ready(self) -> str:
        return "waiting to join another member of the cluster" if self._awaits_first_peer else ""

    def collect(self, families: Families) -> None:
        mesh_metrics(families, self.mesh)
        cluster_metrics(families, self.node)

    def status(self) -> dict[str, object]:
        return {"clustered": True}

    def withdraw(self) -> float:
        return self.mesh.withdraw()

    def reinstate(self) -> None:
        self.mesh.announcer.reinstate()

    async def stop(self) -> None:
        await self.node.stop()
        self.mesh.stop()


def make_node(agent: AgentContext, settings: Settings) -> ClusterNode:
    """Build the agent's cluster node without starting it."""
    assert settings.cluster is not None
    node = ClusterNode(settings.cluster, agent.agent_id, settings.agent.region, settings.agent.zone, agent.log)
    if settings.cluster.wan is not None:
        from agent.cluster.gateway import Gateway  # only gateways load it

        node.gateway = Gateway(node, settings.cluster.wan)
    node.cache_use = lambda: _cache_use(agent)
    return node


def _cache_use(agent: AgentContext) -> CacheUse:
    hits = lookups = 0
    for name, counters in agent.path.counters.items():
        cluster = agent.path.clusters.get(name)
        if cluster is not None and cluster.service.cache.enabled:
            for index, series in enumerate(counters.table):
                if series is not None:
                    lookups += series.count
                    hits += series.count if index // CLASSES in ANSWERED else 0
    store = agent.path.store
    return CacheUse(store.count, store.used_bytes, hits, lookups)


def announced_specs(settings: Settings) -> list[tuple[Announcement, EndpointSpec]]:
    """Pair each announcement in validated settings with its parsed endpoint."""
    found = []
    for announcement in settings.announce:
        address = parse_address(announcement.address)
        if address is not None:
            found.append((announcement, EndpointSpec(address[0], address[1], announcement.weight)))
    return found
