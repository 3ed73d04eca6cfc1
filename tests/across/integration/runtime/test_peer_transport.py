"""Connections between peers on real sockets: plain, by keys, by certificate."""

import asyncio
import contextlib
import random
import socket
import struct
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
import uvloop

from agent.core.queue_budget import queue_budget
from agent.runtime.log import Logger
from agent.runtime.peers import link as links
from agent.runtime.peers.transport import PeerTransport, no_keys
from agent.runtime.peers.wire import Frame
from agent.runtime.tls.mutual import MutualTls
from tests.harness.net.certificate_authority import Authority
from tests.harness.net.slow_link import SlowLink
from tests.harness.wait import until

KEY, OTHER = bytes(range(32)), bytes(range(1, 33))


class Peer:
    """A transport and the messages it received."""

    def __init__(self, name: str, keys: list[bytes] | None = None, tls: MutualTls | None = None, cluster: str = "blue") -> None:
        self.heard: list[tuple[str, Frame]] = []
        self.unreachable: list[str] = []
        self.keys = keys
        self.transport = PeerTransport(
            cluster,
            name,
            lambda peer, frames: self.heard.extend((peer, frame) for frame in frames),
            self.unreachable.append,
            Logger("error"),
            random.Random(name),
            (lambda: tuple(self.keys or ())) if keys is not None else no_keys,
            tls,
        )

    async def start(self, port: int = 0) -> Peer:
        await self.transport.start(("127.0.0.1", port))
        return self

    def want(self, *others: Peer) -> None:
        self.transport.want({other.transport.name: other.transport.place for other in others})

    def send(self, to: str, payload: bytes) -> bool:
        return self.transport.send(to, Frame("main", 0, 1, 2, payload))

    def payloads(self) -> list[bytes]:
        return [frame.payload for _, frame in self.heard]


def run(work: Callable[[], Awaitable[None]]) -> None:
    uvloop.run(_closed(work))


_peers: list[Peer] = []


async def _closed(work: Callable[[], Awaitable[None]]) -> None:
    try:
        await work()
    finally:
        for peer in _peers:
            await peer.transport.stop()
        _peers.clear()


async def started(*arguments: Any, **named: Any) -> Peer:
    peer = await Peer(*arguments, **named).start()
    _peers.append(peer)
    return peer


def security(kind: str, tmp_path: Path) -> list[dict[str, Any]]:
    if kind == "tls":
        authority = Authority()
        return [
            {"tls": MutualTls(authority.write(tmp_path / name, f"spiffe://blue/agent/{name}"), "blue", ("/agent",))} for name in ("a", "b")
        ]
    return [{"keys": [KEY]}, {"keys": [KEY, OTHER]}] if kind == "keys" else [{}, {}]


@pytest.mark.parametrize("kind", ["plain", "keys", "tls"])
def test_frames_flow_both_ways_with_one_write_per_iteration(kind: str, tmp_path: Path) -> None:
    async def work() -> None:
        ours, theirs = security(kind, tmp_path)
        a, b = await started("a", **ours), await started("b", **theirs)
        a.want(b)
        await until(lambda: a.transport.connected("b") and b.transport.connected("a"), "a connection")
        before = a.transport.counters.writes
        for number in range(50):
            assert a.send("b", b"%d" % number)
        await until(lambda: len(b.heard) == 50, "all of them")
        assert a.transport.counters.writes == before + 1
        assert b.payloads() == [b"%d" % number for number in range(50)]
        assert {peer for peer, _ in b.heard} == {"a"}
        assert b.send("a", b"back")  # on the inbound connection
        await until(lambda: a.payloads() == [b"back"], "the answer")
        if kind == "tls":
            assert a.transport.peers()["b"]["identity"] == "spiffe://blue/agent/b"

    run(work)


@pytest.mark.parametrize("kind", ["plain", "keys", "tls"])
def test_large_messages_arrive_whole(kind: str, tmp_path: Path) -> None:
    async def work() -> None:
        ours, theirs = security(kind, tmp_path)
        a, b = await started("a", **ours), await started("b", **theirs)
        a.want(b)
        await until(lambda: a.transport.connected("b"), "a connection")
        sizes = [3_000_000, 5, 700_000, 0, 262_144]
        for size in sizes:
            a.send("b", bytes(size))
        await until(lambda: len(b.heard) == len(sizes), "all of them")
        assert [len(payload) for payload in b.payloads()] == sizes

    run(work)


def test_peer_reconnects_and_lost_messages_are_reported() -> None:
    async def work() -> None:
        a, b = await started("a", [KEY]), await started("b", [KEY])
        place = b.transport.place
        a.want(b)
        await until(lambda: a.transport.connected("b"), "a connection")
        await b.transport.stop()
        await until(lambda: not a.transport.connected("b"), "the end of it")
        assert "b" in a.unreachable
        assert not a.send("b", b"lost")
        again = Peer("b", [KEY])
        await again.start(place[1])
        _peers.append(again)
        await until(lambda: a.transport.connected("b"), "a new connection")
        a.send("b", b"heard")
        await until(lambda: again.payloads() == [b"heard"], "the message")

    run(work)


def test_key_removal_reconnects_with_the_new_key() -> None:
    async def work() -> None:
        a, b = await started("a", [KEY]), await started("b", [KEY])
        a.want(b)
        await until(lambda: a.transport.connected("b") and b.transport.connected("a"), "a connection")
        a.keys = b.keys = [OTHER, KEY]
        for peer in (a, b):
            peer.transport.recheck()
        assert a.transport.connected("b")
        a.keys = b.keys = [OTHER]
        opened = a.transport.counters.opened
        for peer in (a, b):
            peer.transport.recheck()
        await until(lambda: a.transport.counters.opened > opened and a.transport.connected("b"), "a new connection")
        a.send("b", b"still")
        await until(lambda: b.payloads() == [b"still"], "the message")

    run(work)


@pytest.mark.parametrize(
    ("theirs", "reason"),
    [({"keys": [OTHER]}, "keys"), ({}, "keys"), ({"keys": [KEY], "cluster": "green"}, "label")],
)
def test_foreign_peer_is_rejected_and_counted(theirs: dict[str, Any], reason: str) -> None:
    async def work() -> None:
        a, b = await started("a", [KEY]), await started("b", **theirs)
        b.want(a)
        await until(lambda: a.transport.counters.dropped.get(reason), "the refusal")
        assert not a.transport.connected("b") and not b.transport.connected("a")

    run(work)


def test_unknown_peer_certificate_is_rejected(tmp_path: Path) -> None:
    async def work() -> None:
        ours, theirs = security("tls", tmp_path)
        stranger = MutualTls(Authority("another").write(tmp_path / "c", "spiffe://blue/agent/c"), "blue")
        a, c = await started("a", **ours), await started("c", tls=stranger)
        other = MutualTls(ours["tls"].files, "blue", ("/other",))
        b = await started("b", tls=other)
        c.want(a)
        b.want(a)
        await until(lambda: c.transport.counters.dial_failures and b.transport.counters.dropped.get("tls"), "both refusals")
        assert not a.transport.connected("c")
        assert theirs

    run(work)


def test_wrong_peer_at_an_address_is_rejected() -> None:
    async def work() -> None:
        a, b = await started("a", [KEY]), await started("b", [KEY])
        a.transport.want({"c": b.transport.place})
        await until(lambda: a.transport.counters.dropped.get("name"), "the refusal")
        assert not a.transport.connected("c")

    run(work)


def test_malformed_handshake_or_frame_closes_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(links, "HANDSHAKE_S", 0.2)

    async def work() -> None:
        a = await started("a", [KEY])
        loop = asyncio.get_running_loop()
        rng = random.Random(7)
        for index in range(40):
            data = rng.randbytes(rng.randrange(1, 200))
            if index % 2:
                data = struct.pack(">I", len(data)) + data
            with socket.create_connection(a.transport.place) as sock:
                sock.setblocking(False)
                await loop.sock_sendall(sock, data)
                with contextlib.suppress(ConnectionError):
                    assert await asyncio.wait_for(loop.sock_recv(sock, 100), 60) == b""
        dropped = a.transport.counters.dropped
        assert sum(dropped.values()) == 40, dropped
        assert set(dropped) <= {"malformed", "too_large", "handshake_timeout"}, dropped
        b = await started("b", [KEY])
        b.want(a)
        await until(lambda: b.transport.connected("a") and a.transport.connected("b"), "a connection")
        link = b.transport._outgoing["a"]
        link._write(struct.pack(">I", 20) + bytes(20))
        await until(lambda: a.transport.counters.dropped.get("not_decrypted"), "the refusal")

    run(work)


def test_a_peer_that_does_not_read_costs_a_bounded_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_budget(), "bytes_max", 1_000_000)

    async def work() -> None:
        a, b = await started("a"), await started("b")
        a.want(b)
        await until(lambda: a.transport.connected("b") and b.transport.connected("a"), "a connection")
        b.transport._incoming["a"]._transport.pause_reading()
        for number in range(600):
            a.send("b", number.to_bytes(50_000))
            await asyncio.sleep(0)
        kept = 600 - a.transport.counters.queue_drops
        assert kept < 600
        assert not a.unreachable  # whatever it sent again would be dropped too
        assert a.transport._outgoing["b"].waiting_bytes < 1_000_000 + 100_000 + 2 * links.WRITE_HIGH_BYTES
        b.transport._incoming["a"]._transport.resume_reading()
        await until(lambda: len(b.heard) == kept, "what was queued")
        assert list(map(int.from_bytes, b.payloads())) == list(range(kept))
        assert a.unreachable == ["b"]
        a.send("b", b"again")
        await until(lambda: b.payloads()[-1:] == [b"again"], "the next message")

    run(work)


@pytest.mark.parametrize("kind", ["keys", "tls"])
def test_idle_connections_only_briefly_block_a_peer(kind: str, tmp_path: Path) -> None:
    async def work() -> None:
        ours, theirs = security(kind, tmp_path)
        a, b = await started("a", **ours), await started("b", **theirs)
        a.transport.unproved_max = 16
        with contextlib.ExitStack() as stack:
            for _ in range(24):
                stack.enter_context(socket.create_connection(a.transport.place))
            b.want(a)
            await until(lambda: b.transport.connected("a"), "the one that speaks to be let in")
            assert set(a.transport.counters.dropped) == {"silent"}, "others had the whole time for a handshake"
            assert len(a.transport._unproved) >= 2, "a few may take their time"

    run(work)


def test_transport_stops_during_a_hanging_connect(tmp_path: Path) -> None:
    async def work() -> None:
        ours, _ = security("tls", tmp_path)
        a = await started("a", **ours)
        deaf = socket.create_server(("127.0.0.1", 0))
        with deaf, socket.create_connection(a.transport.place) as silent:
            a.transport.want({"b": deaf.getsockname()[:2]})
            accepted = await asyncio.to_thread(deaf.accept)
            await until(lambda: a.transport._unproved, "the one that says nothing")
            await asyncio.wait_for(a.transport.stop(), 60)
            assert silent.fileno() >= 0
            accepted[0].close()
        _peers.remove(a)

    run(work)


@pytest.mark.parametrize("kind", ["plain", "keys", "tls"])
def test_renewal_neither_loses_nor_reorders_frames(kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.runtime.peers.transport.AGE_S", 0.05)

    async def work() -> None:
        ours, theirs = security(kind, tmp_path)
        a, b = await started("a", **ours), await started("b", **theirs)
        with SlowLink(b.transport.place, 0.01) as path:
            a.transport.want({"b": (path.host, path.port)})
            await until(lambda: a.transport.connected("b") and b.transport.connected("a"), "a connection")
            sent: list[bytes] = []

            def exchange() -> bool:
                sent.append(b"%d" % len(sent))
                assert a.send("b", sent[-1]) and b.send("a", sent[-1])
                return path.accepted > 5

            await until(exchange, "several renewals")
            await until(lambda: sent[-1] in a.payloads() and sent[-1] in b.payloads(), "the last frames")
            assert a.payloads() == b.payloads() == sent
            assert a.unreachable == b.unreachable == []
            monkeypatch.undo()
            await until(lambda: path.open_count == 1, "the old connections to close")

    run(work)


@pytest.mark.parametrize("recovers", [True, False])
def test_renewal_waits_a_while_for_a_stalled_connection(recovers: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.runtime.peers.transport.AGE_S", 0.05)
    monkeypatch.setattr(links, "HANDOVER_S", 60)

    async def work() -> None:
        a, b = await started("a", [KEY]), await started("b", [KEY])
        sockets = []

        def stall_first(name: str) -> None:
            sockets.append(a.transport._outgoing[name]._transport)
            if len(sockets) == 1:
                a.transport._outgoing[name]._renewal_agreed.add_done_callback(stall)

        def stall(_: object) -> None:
            monkeypatch.setattr("agent.runtime.peers.transport.AGE_S", 3600)
            monkeypatch.setattr(links, "HANDOVER_S", 60 if recovers else 0.1)
            sockets[0].pause_reading()
            b.send("a", b"old")
            b.transport.on_connected = lambda name: b.send(name, b"new")

        a.transport.on_connected = stall_first
        a.want(b)
        if recovers:
            await until(lambda: len(sockets) == 2 and a.transport._outgoing["b"]._held, "a frame on the new connection")
            sockets[0].resume_reading()
        await until(lambda: b"new" in a.payloads(), "its delivery")
        assert a.payloads() == ([b"old", b"new"] if recovers else [b"new"])
        assert a.unreachable == ([] if recovers else ["b"])

    run(work)


def test_renewal_does_not_overtake_a_delayed_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.runtime.peers.transport.AGE_S", 0.05)
    monkeypatch.setattr(links, "HANDOVER_S", 60)

    async def work() -> None:
        a, b = await started("a", [KEY]), await started("b", [KEY])
        b.transport.on_connected = lambda name: b.transport._incoming[name]._transport.pause_reading()
        a.want(b)
        await until(lambda: a.transport.connected("b") and a.transport._outgoing["b"]._has_announced, "the announcement")
        a.send("b", b"old")
        await until(lambda: a.transport.counters.frames_out and b.transport.connected("a"), "the frame to leave")
        assert len(a.transport._links) == 1
        b.transport.on_connected = lambda name: None
        b.transport._incoming["a"]._transport.resume_reading()
        await until(lambda: a.transport.counters.opened > 1, "the renewal")
        a.send("b", b"new")
        await until(lambda: b"new" in b.payloads(), "its delivery")
        assert b.payloads() == [b"old", b"new"]

    run(work)


@pytest.mark.parametrize("kind", ["keys", "tls"])
def test_moving_into_a_tunnel_and_back_loses_no_frames(kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def open_plain_tunnel(tunnel, relays):
        return socket.create_connection(tunnel)

    redirects = {}
    monkeypatch.setattr("agent.runtime.peers.transport.REDIRECTS", redirects)
    monkeypatch.setattr("agent.runtime.peers.transport.REDIRECT_RETRY_S", 0.05)
    monkeypatch.setattr("agent.runtime.peers.transport.open_tunnel", open_plain_tunnel)
    monkeypatch.setattr(links, "HANDOVER_S", 60)

    async def work() -> None:
        ours, theirs = security(kind, tmp_path)
        a, b = await started("a", **ours), await started("b", **theirs)
        with SlowLink(b.transport.place, 0.04) as direct, SlowLink(b.transport.place, 0.005) as tunnel, socket.socket() as closed:
            address = direct.host, direct.port
            a.transport.want({"b": address})
            await until(lambda: a.transport.connected("b") and b.transport.connected("a"), "a connection")
            sent: list[bytes] = []

            def exchange() -> bool:
                sent.append(b"%d" % len(sent))
                return a.send("b", sent[-1]) and b.send("a", sent[-1])

            closed.bind(("127.0.0.1", 0))
            redirects[address] = closed.getsockname()
            await until(lambda: exchange() and a.transport.counters.dial_failures > 1, "attempts while the tunnel is down")
            redirects[address] = tunnel.host, tunnel.port
            await until(lambda: exchange() and not direct.open_count, "the move into the tunnel")
            redirects.clear()
            await until(lambda: exchange() and not tunnel.open_count, "the move back")
            await until(lambda: sent[-1] in a.payloads() and sent[-1] in b.payloads(), "the last frames")
            assert a.payloads() == b.payloads() == sent
            assert a.unreachable == b.unreachable == []

    run(work)


async def pair_with_backlog() -> tuple[Peer, Peer]:
    """`a` has 10 MB for `b`, which does not read."""
    a, b = await started("a"), await started("b")
    a.want(b)
    await until(lambda: a.transport.connected("b") and b.transport.connected("a"), "a connection")
    b.transport._incoming["a"]._transport.pause_reading()
    for _ in range(100):
        a.send("b", bytes(100_000))
    a.transport.flush()
    return a, b


def test_an_urgent_frame_overtakes_queued_data() -> None:
    async def work() -> None:
        a, b = await pair_with_backlog()
        a.transport.send("b", Frame("main", 0, 1, 2, b"vote"), is_urgent=True)
        b.transport._incoming["a"]._transport.resume_reading()
        await until(lambda: len(b.heard) == 101, "all frames")
        assert b.payloads().index(b"vote") < 50

    run(work)


def test_senders_wait_for_room_in_order_and_lose_nothing() -> None:
    async def work() -> None:
        a, b = await pair_with_backlog()
        for number in range(100):
            a.transport.when_writable("b", lambda number=number: a.send("b", number.to_bytes(500_000)))
        assert a.transport.waiting_bytes("b") < 11_000_000
        b.transport._incoming["a"]._transport.resume_reading()
        await until(lambda: len(b.heard) == 200, "all frames")
        assert list(map(int.from_bytes, b.payloads()[100:])) == list(range(100))
        assert not a.unreachable

    run(work)


def test_a_connection_that_is_no_longer_wanted_reports_its_loss_and_frees_its_senders() -> None:
    async def work() -> None:
        a, _ = await pair_with_backlog()
        sent: list[bool] = []
        a.transport.when_writable("b", lambda: sent.append(bool(a.unreachable)))
        a.want()
        await until(lambda: sent, "the sender's turn")
        assert (a.unreachable, sent) == (["b"], [True])

    run(work)
