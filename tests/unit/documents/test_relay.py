"""A subscriber keeps sending to its owner, so that the kernel's retransmissions reveal a broken link."""

import asyncio
from types import SimpleNamespace

from agent.documents.forwarding import relay
from agent.documents.forwarding.rpc import Rpc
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
