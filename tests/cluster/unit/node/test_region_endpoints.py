"""Cross-region consensus addresses: published by agents, relayed by gateways, and trusted only for a gateway's own region."""

from types import SimpleNamespace
from typing import Any

from agent.cluster.gossip.facts import RegionEndpoint, RegionEndpoints, decode, encode
from agent.cluster.identity import Profile
from agent.cluster.region_endpoints import REGION_ENDPOINTS_MAX, EndpointRelay, chosen, place_in
from agent.consensus.gossip_directory import known


class Side:
    """A minimal fake cluster node."""

    def __init__(self, name: str, region: str, gateway: Any = None) -> None:
        self.name = name
        self.region = region
        self.gateway = gateway
        self.said: dict[str, dict[str, Any]] = {}
        self.peers: Any = SimpleNamespace(live={}, facts=lambda member: self.said.get(member, {}))
        self.told: dict[str, Any] = {}
        self.publisher = SimpleNamespace(advertise_endpoints=self._tell)

    def _tell(self, values: dict[str, bytes]) -> None:
        self.told = {key: decode(key, value) for key, value in values.items()}

    def hear(self, member: str, region: str, **facts: Any) -> None:
        self.peers.live[member] = Profile(region=region)
        self.said[member] = {key.replace("_", ":"): fact for key, fact in facts.items()}


def door(name: str = "", port: int = 1, leads: bool = False) -> RegionEndpoint:
    return RegionEndpoint(5, 0, "10.0.0.1", port, leads, name)


def test_gateway_relays_endpoints_both_ways() -> None:
    lan, wan = Side("g", "eu"), Side("g.eu", "eu")
    passage = EndpointRelay(lan)  # type: ignore[arg-type]
    passage.own["main"] = door()
    lan.hear("a", "eu", door_main=door(leads=True))
    lan.hear("b", "us", door_main=door())  # another region in the same gossip cluster: its own gateways export it
    wan.hear("h.us", "us", doors_main_us=RegionEndpoints((door("x"), door("y", leads=True))))
    passage.poll(wan)  # type: ignore[arg-type]
    assert [(one.name, one.leads) for one in wan.told["doors:main:eu"].doors] == [("a", True), ("g", False)]
    assert [one.name for one in lan.told["doors:main:us"].doors] == ["y", "x"]
    assert set(passage.remote["main"]["us"]) == {"x", "y"}


def test_claims_about_another_region_are_ignored() -> None:
    lan, wan = Side("g", "eu"), Side("g.eu", "eu")
    wan.hear("h.us", "us", doors_main_ap=RegionEndpoints((door("x"),)), doors_main_eu=RegionEndpoints((door("a"),)))
    passage = EndpointRelay(lan)  # type: ignore[arg-type]
    passage.poll(wan)  # type: ignore[arg-type]
    assert passage.remote == {} and lan.told == {}


def test_endpoints_arrive_directly_and_through_gateways() -> None:
    lan = Side("a", "eu")
    lan.hear("g", "eu", doors_main_us=RegionEndpoints((door("x"),)), doors_other_us=RegionEndpoints((door("z"),)), door_main=door())
    lan.hear("b", "ap", door_main=door(port=9), door_other=door())
    found = known(lan, "main")  # type: ignore[arg-type]
    assert {region: {name: one.port for name, one in endpoints.items()} for region, endpoints in found.items()} == {
        "us": {"x": 1},
        "ap": {"b": 9},
    }


def test_endpoint_list_is_bounded_with_leaders_first() -> None:
    many = [door(f"n{number:02}", leads=number == 19) for number in range(20)]
    assert chosen(many)[0].name == "n19" and len(chosen(many)) == REGION_ENDPOINTS_MAX
    assert decode("doors:main:eu", encode(RegionEndpoints(chosen(many)))) == RegionEndpoints(chosen(many))
    assert place_in("doors:main:eu") == ("main", "eu")
    assert place_in("doors:main") == place_in("far:main:eu") == ("", "")
