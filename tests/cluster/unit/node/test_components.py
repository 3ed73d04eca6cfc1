"""The cluster layer's small components, in isolation."""

import asyncio
import base64
import json
import os
import stat
from pathlib import Path

import pytest

from agent.cluster.config import ClusterConfig
from agent.cluster.events import Events
from agent.cluster.frame import GOSSIP, FrameCodec
from agent.cluster.gossip.facts import EndpointFact, EndpointReports, HotKeys, Load, encode
from agent.cluster.gossip.interfaces import LocalFacts, ReportedLoad
from agent.cluster.gossip.io import Publish
from agent.cluster.identity import advertised, decode_profile, encode_profile, own_profile
from agent.cluster.keys import Keys, fingerprint
from agent.cluster.local_health import LocalHealth, MemoryTrimmer, Throttle
from agent.cluster.packet_throttle import WAITING_MAX, PacketThrottle
from agent.cluster.peers import Endpoints, Peers
from agent.cluster.publisher import HOT_S, Publisher
from agent.cluster.rpc import AGE_MAX_MS, MemberRpc
from agent.cluster.swim.keyring import KeyRingError
from agent.core.clocks.hybrid import make
from agent.core.host_port import Place
from agent.runtime.cgroup import Cgroup
from agent.runtime.garbage_collection import trim_heap
from tests.cluster.contract.transports import run
from tests.harness.cluster.memory_transport import MemoryNetwork, MemoryTransport
from tests.harness.wait import until

KEYS = [bytes([number]) * 32 for number in range(4)]
TEXTS = [base64.b64encode(key).decode() for key in KEYS]


# -- identity


def test_metadata_round_trips_within_its_limit() -> None:
    profile = own_profile("eu" * 80, "z" * 80, "10.0.0.1:15020", {"team": "blue", "x": "y" * 200})
    meta = encode_profile(profile)
    assert len(meta) <= 512
    read = decode_profile(meta)
    assert (read.region, read.zone, read.roles, read.admin, read.tags) == (
        ("eu" * 80)[:64],
        "z" * 64,
        ("pilotfish",),
        "10.0.0.1:15020",
        {"team": "blue", "x": "y" * 200},
    )
    assert read.gossip
    assert decode_profile(b"\xff\xc1").gossip == decode_profile(b"web").gossip == ""


def test_advertised_address() -> None:
    assert advertised("", ("127.0.0.9", 7)) == ("127.0.0.9", 7)
    assert advertised("192.0.2.7", ("0.0.0.0", 7)) == ("192.0.2.7", 7)
    assert advertised("192.0.2.7:9", ("0.0.0.0", 7)) == ("192.0.2.7", 9)
    assert advertised("", ("0.0.0.0", 7), "127.0.0.1") == ("127.0.0.1", 7)


# -- clocks


def test_future_timestamp_is_rejected_but_its_message_delivered() -> None:
    wall = [1_000_000]
    ours, theirs = FrameCodec(lambda: wall[0]), FrameCodec(lambda: wall[0] + 60_000)
    assert ours.open(theirs.close(GOSSIP, b"word"), "web-7") == (GOSSIP, b"word")
    assert (ours.clock.rejected, ours.skew_s) == (1, 60.0)
    assert ours.now() < make(1_000_001)
    for _ in range(60):
        ours.next_second()
    assert ours.skew_s == 0.0
    with pytest.raises(ValueError, match="early"):
        ours.open(b"\0short", "web-7")


# -- packet throttle


class Slow:
    """A receiver with a fixed processing time per packet."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self.got: list[bytes] = []

    def on_packet(self, source: Place, data: bytes) -> None:
        end = asyncio.get_running_loop().time() + self.seconds
        self.got.append(data)
        while asyncio.get_running_loop().time() < end:
            pass

    def on_connection(self, connection: object) -> None:
        raise AssertionError


def test_packet_storm_is_throttled_per_loop_and_peer() -> None:
    async def work() -> None:
        throttle = PacketThrottle(MemoryTransport(MemoryNetwork(), ("10.0.0.1", 1)))
        await throttle.listen()
        receiver = Slow(0.0005)
        await throttle.start(receiver)  # type: ignore[arg-type]
        bad, good = ("10.0.0.66", 1), ("10.0.0.2", 1)
        for number in range(3 * WAITING_MAX):
            throttle.on_packet(bad, b"%d" % number)
        assert len(receiver.got) < 200, "the rest waits"
        assert throttle.waiting <= WAITING_MAX // 4
        shed = throttle.shed
        assert shed > WAITING_MAX
        throttle.on_packet(good, b"good")
        assert throttle.shed == shed
        turns = 0

        def other() -> None:
            nonlocal turns
            turns += 1
            loop.call_soon(other)

        loop = asyncio.get_running_loop()
        other()
        await until(lambda: b"good" in receiver.got, "the good peer to be heard")
        assert turns > len(receiver.got) / 10, "others had their turns in between"
        assert receiver.got[: len(receiver.got) - 1] == sorted(receiver.got[:-1], key=int), "in order"
        await throttle.close()

    run(work)


# -- keys


def test_a_key_ring_is_changed_live_and_kept_in_its_file(tmp_path: Path) -> None:
    path = tmp_path / "keyring.json"
    path.write_text(json.dumps(TEXTS[:1]))
    keys = Keys(ClusterConfig(keyring_file=str(path)))
    assert keys.ring is not None
    keys.change("install", TEXTS[1])
    keys.change("use", fingerprint(KEYS[1]))
    with pytest.raises(KeyRingError):
        keys.change("remove", TEXTS[1])
    keys.change("remove", TEXTS[0])
    assert keys.ring.keys == (KEYS[1],)
    assert json.loads(path.read_text()) == [TEXTS[1]]
    assert stat.S_IMODE(os.stat(path).st_mode) == 0o600
    assert not keys.refresh(), "our own writing is no news"
    with pytest.raises(ValueError, match="bytes") as caught:
        keys.change("install", "c2hvcnQ=")
    assert "c2hvcnQ" not in str(caught.value)


def test_a_key_file_is_read_again_and_a_broken_one_changes_nothing(tmp_path: Path) -> None:
    path = tmp_path / "keyring.json"
    path.write_text(json.dumps(TEXTS[:2]))
    keys = Keys(ClusterConfig(keyring_file=str(path)))
    assert keys.ring is not None
    path.write_text("[")
    assert not keys.refresh()
    assert keys.last_error and keys.ring.keys == (KEYS[0], KEYS[1])
    path.write_text(json.dumps([TEXTS[2], TEXTS[1], TEXTS[3]]))
    assert keys.refresh()
    assert keys.ring.keys == (KEYS[2], KEYS[1], KEYS[3])
    path.unlink()
    assert not keys.refresh()
    assert keys.ring.keys == (KEYS[2], KEYS[1], KEYS[3])


def test_key_ring_is_replaced_atomically() -> None:
    old = [bytes([number]) * 16 for number in range(8)]
    new = tuple(bytes([number]) * 16 for number in range(100, 108))
    keys = Keys(ClusterConfig(keys=tuple(base64.b64encode(key).decode() for key in old)))
    assert keys.ring is not None and keys.take(new)
    assert keys.ring.keys == new
    assert not keys.take(new)


# -- peers


def announced(service: str, port: int, **more: object) -> bytes:
    return encode(EndpointFact(service, "10.0.0.1", port, **more))  # type: ignore[arg-type]


def test_endpoints_follow_member_liveness() -> None:
    told: list[Endpoints] = []
    later: list[object] = []
    peers = Peers(told.append, later.append)
    peers.changed("a", "endpoint:web:9000", announced("web", 9000))
    assert not told, "a is not known to be there"
    profile = own_profile("", "", "", {})
    peers.up("a", profile)
    peers.up("b", profile)
    peers.changed("b", "endpoint:web:9000", announced("web", 9000))
    peers.changed("b", "endpoint:api:9001", announced("api", 9001))
    assert not told and len(later) == 1, "what comes together is told together"
    later.pop()()  # type: ignore[operator]
    assert {service: [each.member for each in found] for service, found in told.pop().items()} == {"web": ["a", "b"], "api": ["b"]}
    peers.on_peer_lost("b")
    assert {service: [each.member for each in found] for service, found in told.pop().items()} == {"web": ["a"]}
    assert not later, "not a moment later"
    peers.changed("a", "endpoint:web:9000", announced("web", 9000, weight=5))
    assert told.pop()["web"][0].fact.weight == 5
    peers.changed("a", "endpoint:web:9000", None)
    assert told.pop() == {}
    peers.on_peer_lost("a")
    assert not told


def test_invalid_peer_facts_are_counted_and_ignored() -> None:
    peers = Peers(lambda endpoints: None, lambda what: None)
    peers.up("a", own_profile("", "", "", {}))
    peers.changed("a", "load", b"\xc1")
    peers.changed("a", "load:of a newer agent", b"\xc1")
    peers.changed("a", "something else", b"\xc1")
    assert (peers.unreadable, peers.loads(0.0)) == (2, {})
    peers.changed("a", "load", encode(Load(cpu=0.5)), 3.0)
    peers.changed("a", "judge:web", encode(EndpointReports()))
    assert peers.loads(5.0)["a"] == ReportedLoad(Load(cpu=0.5), 2.0) and peers.judgements() == {"a": {"web": EndpointReports()}}
    peers.on_peer_lost("a")
    assert (peers.loads(9.0), peers.judgements()) == ({}, {})


# -- publishing


def test_only_changes_and_withdrawals_are_published() -> None:
    said: list[Publish] = []
    publisher = Publisher(said.append, pytest.fail)
    web = EndpointFact("web", "10.0.0.1", 9000)
    facts = LocalFacts(judgements={"api": EndpointReports()}, endpoints=(web,))
    publisher.publish_facts(facts, 0.0, 3)
    assert [(order.urgent, [key for key, _ in order.items]) for order in said] == [(True, ["health", "judge:api", "endpoint:web:9000"])]
    said.clear()
    publisher.publish_facts(facts, 1.0, 3)
    assert not said
    publisher.publish_facts(LocalFacts(load=Load(cpu=0.9)), 2.0, 3)
    assert [(order.urgent, order.items[0][0]) for order in said] == [(True, "judge:api"), (False, "load")]
    assert said[0].items == (("judge:api", None), ("endpoint:web:9000", None))
    said.clear()
    for second in range(60):
        publisher.publish_facts(LocalFacts(load=Load(cpu=0.9), hot=HotKeys(bytes([second]), 7)), 3.0 + second, 3)
    assert len(said) == 60 / HOT_S, "a filter of hot keys is large"


def test_unpublishable_fact_does_not_block_others() -> None:
    said: list[str] = []
    refused: list[str] = []

    def publish(order: Publish) -> None:
        if any(key.startswith("judge") for key, _ in order.items):
            raise ValueError("too large")
        said.extend(key for key, _ in order.items)

    Publisher(publish, refused.append).publish_facts(
        LocalFacts(judgements={"x": EndpointReports()}, endpoints=(EndpointFact("web", "h", 1),)), 0.0, 1
    )
    assert (said, refused) == (["health", "endpoint:web:1"], ["too large"])


# -- local health


def test_stalls_and_throttling_lower_local_health(tmp_path: Path) -> None:
    path = tmp_path / "cpu.stat"
    path.write_text("usage_usec 5\nnr_throttled 1\nthrottled_usec 1000000\n")
    local_health = LocalHealth(Throttle(Cgroup(tmp_path)))
    assert local_health.poll(10.0, 0.0) == 0, "what was before we began does not count"
    path.write_text("usage_usec 5\nnr_throttled 9\nthrottled_usec 1500000\n")
    assert local_health.poll(11.0, 0.0) == 4
    assert [local_health.poll(12.0 + second, 0.0) for second in range(5)] == [3, 2, 1, 0, 0]
    assert local_health.poll(17.0, 5.0) == 7
    path.unlink()
    assert local_health.poll(18.0, 5.0) == 6


def test_cgroup_v1_and_v2_files_are_found(tmp_path: Path) -> None:
    mine = tmp_path / "cgroup"
    for text, place in (("0::/kubepods/pod1\n", "kubepods/pod1"), ("3:cpu,cpuacct:/docker/7\n1:memory:/x\n", "cpu,cpuacct/docker/7")):
        mine.write_text(text)
        (tmp_path / place).mkdir(parents=True)
        found = tmp_path / place / "cpu.stat"
        found.write_text("nr_throttled 3\nthrottled_time 2000000000\n")
        assert Cgroup.of(mine, tmp_path).throttled_s() == 2.0
    assert Cgroup.of(tmp_path / "none", tmp_path).throttled_s() == 0.0


# -- requests and events


def test_only_addressees_answer_and_old_requests_are_ignored() -> None:
    async def work() -> None:
        wall = 10_000_000
        rpc: dict[str, MemberRpc] = {}
        sent: list[bytes] = []

        def send(to: str, data: bytes, *, is_response: bool) -> None:
            if is_response:
                rpc[to].on_answer(data)
                rpc[to].on_answer(data)  # replayed
            else:
                sent.append(data)
                if to != "silent":
                    rpc[to].on_request(data, wall)

        def act(what: str, arguments: tuple[str, ...]) -> tuple[str, ...]:
            if what == "no":
                raise ValueError("cannot be done")
            return arguments

        rpc.update((name, MemberRpc(name, send, act)) for name in "abc")
        answers = await rpc["a"].request(["b", "c", "silent"], make(wall), "echo", ("x",), 0.05)
        assert {name: answer.values for name, answer in answers.items()} == {"b": ("x",), "c": ("x",)}
        assert (await rpc["a"].request(["b"], make(wall), "no", (), 0.05))["b"].error == "cannot be done"
        assert await rpc["a"].request(["b"], make(wall - AGE_MAX_MS - 1), "echo", (), 0.05) == {}
        assert rpc["b"].refused == 1
        for data in (b"\xc1", b"\x95\x01\xa1\x80\x00\xa0\x90"):  # invalid msgpack; a name with invalid UTF-8
            rpc["b"].on_request(data, wall)
            rpc["b"].on_answer(data)
        assert rpc["b"].refused == 5

    run(work)


def test_failing_watcher_is_counted_and_isolated() -> None:
    events = Events()
    heard: list[str] = []
    events.subscribe(lambda event: 1 / 0)  # type: ignore[arg-type, return-value]
    end = events.subscribe(lambda event: heard.append(event["member"]))
    events.emit("join", "a")
    end()
    end()
    events.emit("join", "b")
    assert (heard, events.faults, events.counts) == (["a"], 2, {"join": 2})


def test_memory_is_released_once_after_a_join_burst() -> None:
    given: list[int] = []
    trimmer = MemoryTrimmer(lambda: bool(given.append(1)))
    for members, queued in ((1, 0), (300, 250), (300, 10), (300, 0), (300, 0), (350, 0), (250, 0), (349, 0)):
        trimmer.poll(members, queued)
    assert len(given) == 1
    trimmer.poll(350, 0)
    assert len(given) == 2
    assert trim_heap() in (True, False)
