"""A waiting caller keeps sending to its owner, so that the kernel's retransmissions reveal a broken link."""

import asyncio
import gc
import weakref
from contextlib import suppress
from types import SimpleNamespace

import pytest

from agent.documents.forwarding import relay
from agent.documents.forwarding.rpc import PeerLostError, Rpc
from tests.harness.wait import BOUND_S


class Link:
    """One end of a connection that delivers at once."""

    def __init__(self, name, peer):
        self.name = name
        self.connected = {peer}
        self.transport = SimpleNamespace(waiting_bytes=lambda peer: 0, socket_to=lambda peer: None)
        self.other = None
        self.sent = asyncio.Queue()

    def forward(self, peer, payload):
        self.sent.put_nowait(payload)
        self.other.on_forwarded(self.name, payload)


def test_a_waiting_subscriber_pings_its_owner_without_disturbing_the_call(monkeypatch):
    monkeypatch.setattr(relay, "WATCH_S", 0.001)

    async def scenario():
        client, owner = Link("eu/client", "eu/owner"), Link("eu/owner", "eu/client")
        client.other, owner.other = owner, client
        served = []
        may_respond = asyncio.Event()

        async def serve(peer, operation, payload):
            served.append(operation)
            await may_respond.wait()
            return b"news"

        Rpc(owner, serve, None)
        subscriber = relay.Relay(client, Rpc(client, serve, None))
        call = asyncio.create_task(subscriber.call("eu/owner", "follow", b"", subscribes=True))
        await client.sent.get()  # the request
        for _ in range(3):
            await client.sent.get()
        assert owner.sent.empty()
        may_respond.set()
        assert await call == b"news"
        assert served == ["follow"]

    asyncio.run(asyncio.wait_for(scenario(), BOUND_S))


def test_a_call_to_a_lost_peer_keeps_nothing_of_its_caller_alive():
    class Response:
        pass

    async def scenario():
        link = Link("eu/client", "eu/owner")
        link.other = SimpleNamespace(on_forwarded=lambda peer, payload: None)
        rpc = Rpc(link, None, None)

        async def caller():
            response = Response()
            with suppress(PeerLostError):
                await rpc.call("eu/owner", "read", b"")
            return weakref.ref(response)

        call = asyncio.create_task(caller())
        await link.sent.get()
        rpc.abandon("eu/owner")
        response = await call
        await asyncio.sleep(0)
        assert response() is None

    gc.disable()
    try:
        asyncio.run(asyncio.wait_for(scenario(), BOUND_S))
    finally:
        gc.enable()


class Mesh:
    """Agents that are all connected. A broken link drops its messages, and shows retransmissions once it has dropped one."""

    def __init__(self, names, broken):
        self.broken = broken
        self.retransmitting = set()
        self.networks = {name: self._network(name, set(names) - {name}) for name in names}
        self.relays = {name: self._relay(name) for name in names}

    def _network(self, name, peers):
        def forward(peer, payload):
            if (name, peer) in self.broken:
                self.retransmitting.add((name, peer))
            else:
                self.networks[peer].on_forwarded(name, payload)

        transport = SimpleNamespace(waiting_bytes=lambda peer: 0, socket_to=lambda peer: (name, peer))
        return SimpleNamespace(connected=peers, transport=transport, forward=forward)

    def _relay(self, name):
        async def serve(peer, operation, payload):
            if operation == relay.OPERATION:
                return await self.relays[name].serve(peer, payload)
            return peer.encode()

        return relay.Relay(self.networks[name], Rpc(self.networks[name], serve, None))

    def retransmissions(self, link):
        return relay.STALLED_RETRANSMISSIONS if link in self.retransmitting else 0


@pytest.mark.parametrize(
    ("broken", "last_hop"),
    [
        ([], b"eu/client"),
        ([("eu/client", "eu/owner")], b"eu/a"),
        ([("eu/client", "eu/owner"), ("eu/client", "eu/a")], b"eu/b"),
        ([("eu/client", "eu/owner"), ("eu/a", "eu/owner")], b"eu/b"),
    ],
)
def test_lone_request_goes_around_broken_links(monkeypatch, broken, last_hop):
    choices = iter([min, max])
    monkeypatch.setattr(relay, "choice", lambda names: next(choices)(names))
    monkeypatch.setattr(relay, "WATCH_S", 0.001)
    monkeypatch.setattr(relay, "unanswered_probes", lambda link: 0)

    async def scenario():
        mesh = Mesh(["eu/client", "eu/owner", "eu/a", "eu/b"], broken)
        monkeypatch.setattr(relay, "retransmissions", mesh.retransmissions)
        client = mesh.relays["eu/client"]
        for _ in broken:
            with pytest.raises(PeerLostError):  # on which the forwarder retries
                await client.call("eu/owner", "put", b"")
        assert await client.call("eu/owner", "put", b"") == last_hop

    asyncio.run(asyncio.wait_for(scenario(), BOUND_S))
