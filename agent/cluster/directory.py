"""Publishes and reads consensus membership, region endpoints and coordinator addresses through gossip."""

import time

from msgspec.structs import replace

from agent.cluster.consensus.directory import ObservedMember
from agent.cluster.node import ClusterNode
from agent.cluster.region_endpoints import EndpointsByRegion, place_in
from agent.core.gossip.facts import CoordinatorEndpoint, MemberInfo, RegionEndpoint, RegionEndpoints, encode
from agent.core.swim.messages import DEAD, STATE_NAMES, Place


class GossipDirectory:
    """A `seats.Board`."""

    def __init__(self, fabric: ClusterNode) -> None:
        self._fabric = fabric
        self._known: dict[str, dict[str, ObservedMember]] = {}
        """By group: what was seen last of agents that may be gone by now."""

    def tell(self, group: str, seat: MemberInfo) -> None:
        if self._fabric.running:
            self._fabric.publisher.tell_seat(group, encode(seat))

    def seen(self, group: str) -> dict[str, ObservedMember]:
        fabric = self._fabric
        known = self._known.setdefault(group, {})
        key = f"seat:{group}"
        live = fabric.peers.live
        for name, profile in live.items():
            seat = fabric.peers.facts(name).get(key)
            if isinstance(seat, MemberInfo):
                known[name] = ObservedMember(name, seat, True, 0.0, profile.zone, profile.region)
        for name in [name for name in known if name not in live]:
            state, since_s = self.state(name)
            if state == "unknown":
                del known[name]
            else:
                old = known[name]
                known[name] = ObservedMember(name, old.seat, False, since_s, old.zone, old.region)
        return known

    def tell_door(self, group: str, door: RegionEndpoint) -> None:
        """Where this agent hears other regions from now on."""
        fabric = self._fabric
        if fabric.running:
            fabric.publisher.tell_door(group, encode(door))
            if fabric.gateway is not None:
                fabric.gateway.passage.own[group] = door

    def doors(self, group: str) -> EndpointsByRegion:
        """Other regions' doors, as far as they are told now."""
        return known(self._fabric, group)

    def tell_chair(self, place: Place, leads: bool) -> None:
        """Where the coordinator beside this agent hears others from now on."""
        if self._fabric.running:
            self._fabric.publisher.tell_chair(encode(CoordinatorEndpoint(place[0], place[1], leads)))

    def chairs(self) -> list[Place]:
        """Where members say that a coordinator hears agents, who leads first."""
        peers = self._fabric.peers
        found = [fact for name in peers.live if isinstance(fact := peers.facts(name).get("chair"), CoordinatorEndpoint)]
        return [(chair.address, chair.port) for chair in sorted(found, key=lambda chair: (not chair.leads, chair.address, chair.port))]

    def own_zone(self) -> tuple[str, str]:
        return self._fabric.zone, self._fabric.region

    def state(self, name: str) -> tuple[str, float]:
        fabric = self._fabric
        node = fabric.swim.member(name)
        if node is None:
            return "unknown", 0.0
        since_s = time.monotonic() - fabric.since.get(name, time.monotonic())
        if node.state < DEAD and name not in fabric.peers.live:
            return "unknown", since_s
        return STATE_NAMES[node.state], since_s


def known(lan: ClusterNode, group: str) -> EndpointsByRegion:
    """Other regions' doors, as this agent hears of them now."""
    found: EndpointsByRegion = {}
    for name, profile in lan.peers.live.items():
        for key, fact in lan.peers.facts(name).items():
            if isinstance(fact, RegionEndpoint) and key == f"door:{group}":
                if profile.region not in ("", lan.region):
                    found.setdefault(profile.region, {})[name] = replace(fact, name=name)
            elif isinstance(fact, RegionEndpoints):
                of, region = place_in(key)
                if of == group and region not in ("", lan.region):
                    found.setdefault(region, {}).update((door.name, door) for door in fact.doors)
    if lan.gateway is not None:
        for region, doors in lan.gateway.passage.far.get(group, {}).items():
            found.setdefault(region, {}).update(doors)
    return found
