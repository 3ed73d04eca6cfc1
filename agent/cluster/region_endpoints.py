"""Relays the addresses of the global consensus group between regions.

Each agent advertises its address in its region. A gateway publishes its region's addresses to the other gateways, and theirs to its
region. A gateway can speak only for its own region. Regions that share one gossip cluster need no gateway.
"""

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from agent.cluster.gossip.facts import RegionEndpoint, RegionEndpoints, encode
from agent.cluster.state import ClusterState

REGION_ENDPOINTS_MAX: Final = 8
"""Endpoints relayed per region. The regional leader's is always included."""
REGIONS_MAX: Final = 16
EndpointsByRegion = dict[str, dict[str, RegionEndpoint]]
"""Region -> agent -> its endpoint, with `name` filled in."""


def chosen(endpoints: Iterable[RegionEndpoint]) -> tuple[RegionEndpoint, ...]:
    """Select the endpoints to relay, the leader's first."""
    return tuple(sorted(endpoints, key=lambda endpoint: (not endpoint.leads, endpoint.name))[:REGION_ENDPOINTS_MAX])


class EndpointRelay:
    """The gateway's relay of consensus endpoints."""

    def __init__(self, lan: ClusterState) -> None:
        self._lan = lan
        self.own: dict[str, RegionEndpoint] = {}
        """This agent's endpoint, by group."""
        self.remote: dict[str, EndpointsByRegion] = {}
        """Other regions' endpoints, by group."""

    def poll(self, wan: ClusterState) -> None:
        """Once a second, publish the LAN's endpoints to the WAN and the reverse."""
        lan = self._lan
        out: dict[str, list[RegionEndpoint]] = {group: [replace(endpoint, name=lan.name)] for group, endpoint in self.own.items()}
        for name, profile in lan.peers.live.items():
            if profile.region == lan.region:
                for key, fact in lan.peers.facts(name).items():
                    if isinstance(fact, RegionEndpoint):
                        out.setdefault(key.partition(":")[2], []).append(replace(fact, name=name))
        wan.publisher.advertise_endpoints(
            {f"doors:{group}:{lan.region}": encode(RegionEndpoints(chosen(endpoints))) for group, endpoints in out.items()}
        )
        found: dict[str, EndpointsByRegion] = {}
        for name, profile in sorted(wan.peers.live.items()):
            if profile.region not in ("", lan.region):
                for key, fact in wan.peers.facts(name).items():
                    group, region = place_in(key)
                    if isinstance(fact, RegionEndpoints) and region == profile.region and group:
                        found.setdefault(group, {}).setdefault(region, {}).update((endpoint.name, endpoint) for endpoint in fact.doors)
        self.remote = {group: dict(list(known.items())[:REGIONS_MAX]) for group, known in found.items()}
        lan.publisher.advertise_endpoints(
            {
                f"doors:{group}:{region}": encode(RegionEndpoints(chosen(endpoints.values())))
                for group, known in self.remote.items()
                for region, endpoints in known.items()
            }
        )


def place_in(key: str) -> tuple[str, str]:
    """Parse (group, region) from a `RegionEndpoints` key. Both are empty for any other key."""
    parts = key.split(":", 2)
    return (parts[1], parts[2]) if len(parts) == 3 and parts[0] == "doors" else ("", "")
