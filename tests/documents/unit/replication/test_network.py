"""Which agents connect to each other, and which frames they accept."""

from compression import zstd
from unittest.mock import Mock

import pytest
from msgspec.msgpack import encode

from agent.cluster.gossip.facts import RegionEndpoint
from agent.documents.config import DocumentCollection, DocumentsConfig
from agent.documents.replication import network as network_module
from agent.documents.replication.core.messages import Owners, PartitionMessages, Report
from agent.documents.replication.network import CONGESTED_BYTES, DIRECTORY, Advertisement, Broadcast, GossipedAgent, Network
from agent.documents.storage.formats import FORMAT
from agent.runtime.peers.wire import REPLICA, SERVICE, Frame, PeerError

REPORT = Report("a", Owners([], {}), [])
BROADCAST = Broadcast(1, "notes", "topic", b"payload")


class Transport:
    """Connects to nothing, and records what it is asked to do."""

    def __init__(self, cluster, name, receive, unreachable, *options):
        self.receive = receive
        self.unreachable = unreachable
        self.wanted = {}
        self.open = set()
        self.backlog = 0
        self.sent = []

    def accept(self, *peers):
        for peer in peers:
            self.open.add(peer)
            self.on_connected(peer)

    def want(self, peers):
        self.wanted = peers

    def recheck(self):
        pass

    def connected(self, peer):
        return peer in self.open

    def waiting_bytes(self, peer):
        return self.backlog

    def send(self, peer, frame):
        self.sent.append((peer, frame))
        return peer in self.open


@pytest.fixture(autouse=True)
def transport(monkeypatch):
    monkeypatch.setattr(network_module, "PeerTransport", Transport)


def network_of(name="eu/1"):
    config = DocumentsConfig(collections={"private": DocumentCollection(regions=("eu", "us"))})
    network = Network(config, "cluster", name, Mock(), tuple, None)
    for callback in ("on_message", "on_broadcast", "on_forwarded", "on_lost"):
        setattr(network, callback, Mock())
    return network


def endpoint(format=FORMAT, *, leads=True):
    return Advertisement(format).endpoint(("gossiped", 7), leads)


def leaders(names, format=FORMAT):
    return {name: endpoint(format) for name in names}


def frame_of(message, group="documents.2"):
    return Frame(group, REPLICA, 0, 0, zstd.compress(encode(message)))


# -- gossip


@pytest.mark.parametrize(
    ("store", "state"),
    [
        (Advertisement(), 0b00001),
        (Advertisement(1, joining=True), 0b01010),
        (Advertisement(2), 0b10000),
        (Advertisement(2, joining=True), 0b10010),
    ],
)
def test_advertisement_keeps_its_wire_format(store, state):
    assert store.endpoint(("host", 7), True) == RegionEndpoint(state, 0, "host", 7, True)
    named = store._replace(replica="00000000001f")
    assert named.endpoint(("host", 7), False) == RegionEndpoint(state, 31, "host", 7, False)
    assert Advertisement.of(RegionEndpoint(state, 31)) == named


def test_advertisement_ignores_the_bit_that_0_9_sets_for_a_converted_store():
    assert Advertisement.of(RegionEndpoint(0b10100, 31)) == Advertisement(2, "00000000001f")


def test_new_network_has_not_settled():
    network = Network(DocumentsConfig(), "cluster", "eu/1", Mock(), tuple, None)
    assert (network.has_settled, network.place) == (False, ("", 0))


def test_gossip_shows_the_other_agents_and_the_other_regions_with_a_store():
    network = network_of()
    network.connect({"eu": leaders("12"), "us": leaders("1"), "ap": {"client": endpoint(0, leads=False)}})
    assert network.agents.keys() == {"eu/2", "us/1", "ap/client"}
    assert network.agents["us/1"] == GossipedAgent(Advertisement(FORMAT, "0" * 12), ("gossiped", 7), True)
    assert network.regions == {"us"}


# -- links


@pytest.mark.parametrize(("name", "remote"), [("eu/1", {"ap/1", "us/1"}), ("eu/2", {"ap/1", "us/2"}), ("eu/3", set())])
def test_leaders_connect_to_their_hubs_and_hubs_to_their_counterparts(name, remote):
    network = network_of(name)
    network.connect({"eu": leaders("321"), "us": leaders("123"), "ap": leaders("1")})
    assert network.transport.wanted.keys() == {"eu/1", "eu/2", *remote}


def test_follower_connects_to_no_hub():
    network = network_of()
    network.connect({"eu": {"1": endpoint(leads=False), "2": endpoint()}})
    assert not network.transport.wanted


def test_hubs_have_the_same_format():
    network = network_of()
    network.connect({"eu": leaders("1"), "us": {"1": endpoint(1), "2": endpoint()}, "ap": leaders("1", 1)})
    assert network.transport.wanted.keys() == {"eu/1", "us/2"}


def test_region_that_drops_out_of_gossip_keeps_its_hubs():
    network = network_of()
    network.connect({"eu": leaders("1"), "us": leaders("1")})
    network.connect({"eu": leaders("1"), "us": {}})
    assert "us/1" in network.transport.wanted


def test_required_peers_replace_those_of_the_same_purpose():
    network = network_of()
    network.require("owners", {"eu/2": ("old", 7)})
    network.require("links", {"us/1": ("host", 7)})
    network.require("owners", {"eu/3": ("new", 7)})
    assert network.transport.wanted == {"eu/3": ("new", 7), "us/1": ("host", 7)}


def test_addresses_from_gossip_win_over_those_of_owners():
    network = network_of()
    network.connect({"eu": leaders("12")})
    network.require(DIRECTORY, {"eu/3": ("gossiped", 7)})
    network.require("owners", {"eu/2": ("stale", 7), "eu/3": ("stale", 7)})
    assert set(network.transport.wanted.values()) == {("gossiped", 7)}


def test_peer_stays_connected_if_only_frames_were_lost():
    network = network_of()
    network.transport.accept("eu/2")
    network.transport.unreachable("eu/2")
    assert network.connected == {"eu/2"}
    network.on_lost.assert_called_once_with("eu/2")


def test_leaders_are_the_connected_hubs_and_reporters():
    network = network_of()
    network.connect({"eu": leaders("1"), "us": leaders("1"), "ap": leaders("1")})
    network.transport.accept("us/1", "us/2", "us/3")
    network.transport.receive("us/2", [frame_of(REPORT)])
    network.transport.receive("us/3", [frame_of(PartitionMessages([]))])
    assert network.leaders() == {"us/1", "us/2"}
    network.transport.open.remove("us/2")
    network.transport.unreachable("us/2")
    network.transport.accept("us/2")
    assert network.leaders() == {"us/1"}


def test_only_regions_that_may_store_the_shared_collections_relay():
    relays = network_of().transport.relays
    assert (relays("us/1"), relays("ap/1")) == ({"eu", "us"}, None)


# -- frames


def test_message_travels_compressed():
    network = network_of()
    network.send("us/1", encode(REPORT))
    ((peer, frame),) = network.transport.sent
    assert (peer, frame) == ("us/1", Frame("documents.2", REPLICA, 0, 0, frame.payload))
    assert zstd.decompress(frame.payload) == encode(REPORT)
    assert zstd.get_frame_info(frame.payload).decompressed_size == len(encode(REPORT))
    network.transport.receive("us/1", [frame])
    network.on_message.assert_called_once_with("us/1", REPORT)


def test_message_for_another_format_is_ignored():
    network = network_of()
    network.transport.receive("us/1", [frame_of(REPORT, "documents.1")])
    network.on_message.assert_not_called()


def test_request_is_forwarded_only_over_a_connection():
    network = network_of()
    assert not network.forward("eu/2", b"request")
    network.transport.accept("eu/2")
    assert network.forward("eu/2", b"request")
    _, frame = network.transport.sent[-1]
    assert frame == Frame("documents.2", 2, 0, 0, b"request")
    network.transport.receive("eu/2", [frame])
    network.on_forwarded.assert_called_once_with("eu/2", b"request")


@pytest.mark.parametrize("peer", ["ap/1", "us/1"])
def test_other_regions_may_not_forward_requests(peer):
    with pytest.raises(PeerError, match="only agents of this region"):
        network_of().transport.receive(peer, [Frame("documents.2", 2, 0, 0, b"request")])


def test_broadcast_reaches_the_connected_peers_that_may_store_its_collection():
    network = network_of()
    network.transport.accept("us/1", "us/2", "ap/1")
    broadcast = Broadcast(1, "private", "topic", b"payload")
    network.broadcast({"us/1", "us/3", "ap/1"}, broadcast)
    frame = Frame("documents.1", SERVICE, 0, 0, encode([1, "private", "topic", b"payload"]))
    assert network.transport.sent == [("us/1", frame)]
    network.transport.receive("us/1", [frame])
    network.on_broadcast.assert_called_once_with("us/1", broadcast)


@pytest.mark.parametrize(("backlog", "sent"), [(20_000, 1), (CONGESTED_BYTES - 1, 1), (CONGESTED_BYTES, 0), (CONGESTED_BYTES + 1, 0)])
def test_broadcast_skips_a_congested_peer(backlog, sent):
    network = network_of()
    network.transport.accept("us/1")
    network.transport.backlog = backlog
    network.broadcast({"us/1"}, BROADCAST)
    assert len(network.transport.sent) == sent


@pytest.mark.parametrize(
    "frame",
    [frame_of(REPORT, "documents.3"), frame_of("text"), Frame("documents.2", REPLICA, 0, 0, b"not zstd")],
    ids=["protocol", "message", "compression"],
)
def test_malformed_frame_closes_the_connection(frame):
    with pytest.raises(PeerError) as raised:
        network_of().transport.receive("us/1", [frame])
    assert raised.value.reason == "malformed"


def test_message_must_declare_a_size_within_the_limit(monkeypatch):
    network = network_of()
    data = encode(REPORT)
    undeclared = Frame("documents.2", REPLICA, 0, 0, zstd.compress(data, options={zstd.CompressionParameter.content_size_flag: 0}))
    with pytest.raises(PeerError, match="too large"):
        network.transport.receive("us/1", [undeclared])
    monkeypatch.setattr(network_module, "RECORD_BYTES_MAX", len(data))
    network.transport.receive("us/1", [frame_of(REPORT)])
    monkeypatch.setattr(network_module, "RECORD_BYTES_MAX", len(data) - 1)
    with pytest.raises(PeerError, match="too large"):
        network.transport.receive("us/1", [frame_of(REPORT)])
    network.on_message.assert_called_once()
