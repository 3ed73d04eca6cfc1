"""Publishes and reads consensus membership, region endpoints and coordinator addresses through gossip."""

import time

from msgspec.structs import replace

from agent import __version__
from agent.cluster.gossip.facts import CoordinatorEndpoint, MemberInfo, RegionEndpoint, RegionEndpoints, encode
from agent.cluster.node import ClusterNode
from agent.cluster.region_endpoints import EndpointsByRegion, place_in
from agent.cluster.swim.messages import DEAD, STATE_NAMES
from agent.consensus.directory import ObservedMember
from agent.core.host_port import Place


class GossipDirectory:
    """Implements `consensus.directory.MemberDirectory`."""

    def __init__(self, node: ClusterNode) -> None:
        self._node = node
        self._known: dict[str, dict[str, ObservedMember]] = {}
        """Each agent's last advertisement by group, kept after the agent fails."""

    def advertise(self, group: str, info: MemberInfo) -> None:
        if self._node.running:
            self._node.publisher.advertise_member(group, encode(info))

    def seen(self, group: str) -> dict[str, ObservedMember]:
        node = self._node
        known = self._known.setdefault(group, {})
        key = f"seat:{group}"
        live = node.peers.live
        for name, profile in live.items():
            info = node.peers.facts(name).get(key)
            if isinstance(info, MemberInfo):
                known[name] = ObservedMember(
                    name,
                    info,
                    alive=True,
                    failed_s=0.0,
                    zone=profile.zone,
                    region=profile.region,
                    is_coordinator="chair" in node.peers.facts(name),
                )
        for name in [name for name in known if name not in live]:
            state, since_s = self.state(name)
            if state == "unknown":
                del known[name]
            else:
                old = known[name]
                known[name] = ObservedMember(name, old.info, alive=False, failed_s=since_s, zone=old.zone, region=old.region)
        return known

    def runs_other_version(self, name: str) -> bool:
        profile = self._node.peers.live.get(name)
        return profile is None or profile.version != __version__

    def advertise_endpoint(self, group: str, endpoint: RegionEndpoint) -> None:
        """Publish this agent's cross-region consensus endpoint."""
        node = self._node
        if node.running:
            node.publisher.advertise_endpoint(group, encode(endpoint))
            if node.gateway is not None:
                node.gateway.endpoint_relay.own[group] = endpoint

    def endpoints(self, group: str) -> EndpointsByRegion:
        """Return the currently advertised consensus endpoints of other regions."""
        return known(self._node, group)

    def endpoint_of(self, group: str, name: str) -> RegionEndpoint | None:
        """Return the consensus endpoint of a live agent in this region, if it advertises one."""
        peers = self._node.peers
        if name not in peers.live or peers.live[name].region != self._node.region:
            return None
        fact = peers.facts(name).get(f"door:{group}")
        return fact if isinstance(fact, RegionEndpoint) else None

    def advertise_coordinator(self, place: Place, leads: bool) -> None:
        """Publish the address of the local coordinator."""
        if self._node.running:
            self._node.publisher.advertise_coordinator(encode(CoordinatorEndpoint(place[0], place[1], leads)))

    def coordinator_endpoints(self) -> list[Place]:
        """Return the advertised coordinator addresses, leader first."""
        peers = self._node.peers
        found = [fact for name in peers.live if isinstance(fact := peers.facts(name).get("chair"), CoordinatorEndpoint)]
        return [
            (endpoint.address, endpoint.port)
            for endpoint in sorted(found, key=lambda endpoint: (not endpoint.leads, endpoint.address, endpoint.port))
        ]

    def own_zone(self) -> tuple[str, str]:
        return self._node.zone, self._node.region

    def state(self, name: str) -> tuple[str, float]:
        cluster_node = self._node
        node = cluster_node.swim.member(name)
        if node is None:
            return "unknown", 0.0
        since_s = time.monotonic() - cluster_node.since.get(name, time.monotonic())
        if node.state < DEAD and name not in cluster_node.peers.live:
            return "unknown", since_s
        return STATE_NAMES[node.state], since_s


def known(lan: ClusterNode, group: str) -> EndpointsByRegion:
    """Collect other regions' consensus endpoints from gossip."""
    found: EndpointsByRegion = {}
    for name, profile in lan.peers.live.items():
        for key, fact in lan.peers.facts(name).items():
            if isinstance(fact, RegionEndpoint) and key == f"door:{group}":
                if profile.region not in ("", lan.region):
                    found.setdefault(profile.region, {})[name] = replace(fact, name=name)
            elif isinstance(fact, RegionEndpoints):
                key_group, region = place_in(key)
                if key_group == group and region not in ("", lan.region):
                    found.setdefault(region, {}).update((endpoint.name, endpoint) for endpoint in fact.doors)
    if lan.gateway is not None:
        for region, endpoints in lan.gateway.endpoint_relay.remote.get(group, {}).items():
            found.setdefault(region, {}).update(endpoints)
    return found
