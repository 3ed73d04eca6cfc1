"""Path choice, fair queuing, relay rules and configuration."""

import asyncio
import itertools
import random
from collections import Counter
from contextlib import suppress
from time import monotonic
from unittest.mock import Mock

import msgspec
import pytest

from agent.cluster.network.config import NetworkConfig
from agent.cluster.network.core import queuing
from agent.cluster.network.core.paths import LinkEstimator, LinkQuality, PathSelector, TcpSample, path_cost
from agent.cluster.network.core.queuing import ClassQueue, FairQueue
from agent.cluster.network.gateway import ApplicationStream
from agent.cluster.network.messages import PROTOCOL, Accept, Ack, Open, Packet, Probe, ProbeReply, Reset, Segment, decode, encode
from agent.cluster.network.router import Router
from agent.cluster.network.transport import Credentials
from agent.core.queue_budget import QueueBudget
from agent.documents.config import DocumentsConfig
from agent.features.network.validation import validate
from agent.framework.config import Settings
from agent.runtime.log import Logger
from agent.runtime.peers.redirects import HEADER_PREFIX, parse_header
from agent.runtime.peers.wire import SERVICE, Frame, PeerError
from tests.harness.cluster.mesh import KEY

NETWORK = {"bind": "127.0.0.1:1", "keys": [KEY], "gateways": {name: {"address": "127.0.0.1:2"} for name in ("us", "ap", "sa")}}
TUNNEL = {"listen": "127.0.0.1:3", "region": "us"}


@pytest.mark.parametrize(
    ("direct_costs", "hops"),
    [
        ([5, 12, 12, 12, 12], "ddddd"),
        ([5, 50, 50, 5, 50, 50], "dddddd"),
        ([5, 50, 50, 50], "dddr"),
        ([5, None, 9, 9, 9], "drrrd"),
        ([5, None, 5, None, 5, None], "drrrrr"),
    ],
)
def test_path_changes_with_hysteresis(direct_costs, hops):
    selector = PathSelector("d")
    for second, (cost, hop) in enumerate(zip(direct_costs, hops, strict=True)):
        selector.update({"r": 10, "d": cost} if cost else {"r": 10}, second)
        assert selector.next_hop == hop


def test_cost_weighs_latency_loss_and_throughput():
    detour, narrow, lossy = [LinkQuality(0.03, 0, 1e8)] * 2, [LinkQuality(0.03, 0, 1e6)], [LinkQuality(0.03, 0.1, 1e8)]
    assert path_cost(narrow, 1000) < path_cost(detour, 1000) < path_cost(lossy, 1000)
    assert path_cost(detour, 10**6) < path_cost(narrow, 10**6)


@pytest.mark.parametrize(("unsent", "throughput"), [(30_000, 500_000), (0, 2_000_000)])
def test_only_a_saturated_link_lowers_the_capacity_estimate(unsent, throughput):
    estimator = LinkEstimator(2_000_000)
    estimator.observe_tcp(TcpSample(0, 0, unsent, 0), 0)
    estimator.observe_tcp(TcpSample(20, 500_000, unsent, 400), 1)
    estimator.observe_rtt(0.03, 1)
    assert estimator.quality(1) == LinkQuality(0.03, 0.05, throughput)
    assert estimator.quality(3) is None


@pytest.mark.parametrize(("limit", "shares"), [(0, [800, 200]), (100_000, [100, 900])])
def test_classes_share_a_link_by_weight_within_their_limits(limit, shares):
    queue = FairQueue({"a": ClassQueue(4, limit), "b": ClassQueue(1, 0)}, 1_000_000)
    for sequence in range(2000):
        for name, one in queue.classes.items():
            one.push(1, sequence, name.encode() * 1000)
    sent = Counter()
    now = 0.0
    while (now := max(now, queue.ready_at())) < 1:
        sent[queue.pop(now)[:1]] += 1
    assert [sent[b"a"], sent[b"b"]] == pytest.approx(shares, abs=3)


def test_flows_alternate_in_a_bounded_queue(monkeypatch):
    monkeypatch.setattr(queuing, "queue_budget", lambda: QueueBudget(3, short_bytes=0))
    queue = ClassQueue(1, 0)
    assert all(queue.push(*packet) for packet in ((1, 0, b"a"), (1, 1, b"b"), (1, 0, b"a"), (2, 0, b"c")))
    assert not queue.push(2, 1, b"d")
    assert [queue.pop() for _ in range(3)] == [b"a", b"c", b"b"]


def frame(payload):
    return Frame(PROTOCOL, SERVICE, 0, 0, payload)


def test_a_packet_is_relayed_at_most_once():
    payload = encode(Packet("us", "ap", 1, 2, "bulk", Segment(0, b"x")))

    async def relayed_from(peer):
        router = Router(msgspec.convert(NETWORK, NetworkConfig), "eu", Logger(), Credentials(tuple, None, lambda: None, False))
        router.receive(peer, [frame(payload)])
        return router.links["ap"].class_queue("bulk").queued_bytes

    assert asyncio.run(relayed_from("us")) == len(payload)
    assert asyncio.run(relayed_from("sa")) == 0
    with pytest.raises(PeerError, match="not in network"):
        asyncio.run(relayed_from("unlisted"))


@pytest.mark.parametrize(("other", "relays"), [("us", {"eu", "us", "sa"}), ("ap", {"eu", "us", "sa", "ap"}), ("af", None)])
def test_a_relay_must_be_allowed_every_shared_collection(other, relays):
    collections = {"a": {"regions": ["eu", "us", "sa"]}, "b": {"regions": ["eu", "us", "sa", "ap"]}, "c": {"regions": ["eu"]}, "d": {}}
    assert msgspec.convert({"collections": collections}, DocumentsConfig).relays("eu", other) == relays


def test_corrupt_redirect_headers_never_permit_every_relay():
    header = HEADER_PREFIX + b'["eu","us"]'
    assert parse_header(header) == {"eu", "us"}
    for index, byte in itertools.product(range(len(header)), range(256)):
        with suppress(ValueError):
            assert parse_header(header[:index] + bytes([byte]) + header[index + 1 :]) is not None


BODIES = [Segment(0, b"x"), Open("a", frozenset(["ap"])), Accept(frozenset()), Ack(1, 1), Reset("why")]


@pytest.mark.parametrize(
    "message",
    [Probe(1.0), ProbeReply(1.0, {"ap": LinkQuality(0.1, 0.0, 1e6)}), *(Packet("us", "ap", 1, 2, "bulk", body) for body in BODIES)],
)
def test_corrupt_messages_raise_only_peer_errors(message):
    rng, outcomes = random.Random(1), set()
    for _ in range(2000):
        payload = bytearray(encode(message))
        payload[rng.randrange(len(payload))] = rng.randrange(256)
        try:
            outcomes.add(type(decode(frame(bytes(payload)))))
        except PeerError as error:
            outcomes.add(error.reason)
    assert outcomes == {type(message), "malformed"}


@pytest.mark.parametrize(
    ("change", "path"),
    [
        ({"keys": []}, "keys"),
        ({"bind": ""}, "bind"),
        ({"exports": {"a": {"address": "host"}}}, "exports.a.address"),
        ({"tunnels": {"a": TUNNEL | {"region": "eu"}}}, "tunnels.a.region"),
        ({"tunnels": {"a": TUNNEL | {"via": ["mars"]}}}, "tunnels.a.via"),
        ({"tunnels": {"a": TUNNEL | {"traffic_class": "gold"}}}, "tunnels.a.traffic_class"),
        ({"tunnels": {"a": TUNNEL}, "redirects": {"127.0.0.1:4": TUNNEL["listen"]}}, "tunnels.a.redirected"),
        ({"tunnels": {"a": TUNNEL, "b": TUNNEL}}, "tunnels.b.listen"),
        ({"tunnels": {"a": TUNNEL}, "exports": {"a": {"address": TUNNEL["listen"]}}}, "exports.a.address"),
        ({"exports": {"a": {"address": "empty..label:80"}}}, "exports.a.address"),
        ({"redirects": {"replica:4": "127.0.0.1:5"}}, "redirects"),
        ({"keyring_file": "keys.json"}, "keyring_file"),
    ],
)
def test_bad_configuration_names_the_setting(change, path):
    settings = msgspec.convert({"agent": {"region": "eu"}, "network": NETWORK | change}, Settings)
    assert [found for found, _ in validate(settings)] == [f"network.{path}"]


@pytest.mark.parametrize("unsent_bytes", [0, 3])
def test_a_closing_tunnel_keeps_a_connection_until_its_response_is_flushed(unsent_bytes):
    async def is_closed():
        router = Router(msgspec.convert(NETWORK, NetworkConfig), "eu", Logger(), Credentials(tuple, None, lambda: None, False))
        transport = Mock(**{"is_closing.return_value": False, "get_write_buffer_size.return_value": unsent_bytes})
        stream = ApplicationStream(Mock(router=router, active=set()), router.route("us", "bulk", frozenset()), "chat", "chat", {})
        stream.connection_made(transport)
        stream._consume(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        stream._write(transport, b"HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nhello")
        stream.wind_down(monotonic() + 1, "this gateway is shutting down")
        return transport.close.called

    assert asyncio.run(is_closed()) == (unsent_bytes == 0)
