"""Gateways export endpoints across regions in bounded parts."""

from agent.cluster.gateway import PART_BYTES_MAX, PARTS, parts
from agent.cluster.gossip.facts import EndpointFact, RemoteEndpoints, decode, encode
from agent.cluster.identity import own_profile
from agent.cluster.peers import Endpoints, Peers


def endpoints(count: int) -> list[EndpointFact]:
    return [EndpointFact("web", f"10.0.{number // 250}.{number % 250}", 9000, region="us") for number in range(count)]


def told(values: dict[str, bytes]) -> list[EndpointFact]:
    found = [decode(key, value) for key, value in values.items()]
    return [one for each in found if isinstance(each, RemoteEndpoints) for one in each.endpoints]


def test_gateway_output_is_order_independent() -> None:
    some = endpoints(40)
    first, left_out = parts("us", some)
    assert parts("us", [*reversed(some), *some]) == (first, 0) and left_out == 0
    assert sorted(each.address for each in told(first)) == sorted(each.address for each in some)
    assert set(first) <= {f"far:us:{part}" for part in range(PARTS)}


def test_endpoint_change_republishes_one_part() -> None:
    some = endpoints(40)
    before, _ = parts("us", some)
    after, _ = parts("us", some[1:])
    assert len([key for key in before.keys() | after.keys() if before.get(key) != after.get(key)]) == 1


def test_region_export_is_bounded_and_overflow_counted() -> None:
    values, left_out = parts("us", endpoints(5_000))
    assert len(values) == PARTS and all(len(value) <= PART_BYTES_MAX + 96 for value in values.values())
    assert len(told(values)) + left_out == 5_000 and len(told(values)) > 500


def test_endpoints_stay_while_either_gateway_lives() -> None:
    said: list[Endpoints] = []
    peers = Peers(said.append, lambda what: what())
    web, api = EndpointFact("web", "10.0.0.1", 9000, region="us"), EndpointFact("api", "10.0.0.2", 9000, region="us")
    for name in ("b1", "b2"):
        peers.up(name, own_profile("eu", "", "", {}))
        peers.changed(name, "far:us:0", encode(RemoteEndpoints((web, api))))
    assert [(one.member, one.far) for one in said[-1]["web"]] == [("b1", True), ("b2", True)]
    peers.on_peer_lost("b1")
    assert {service: [one.member for one in each] for service, each in said[-1].items()} == {"web": ["b2"], "api": ["b2"]}
    peers.changed("b2", "far:us:0", encode(RemoteEndpoints((api,))))
    assert set(said[-1]) == {"api"}
    peers.forgot("b2")
    assert said[-1] == {}
