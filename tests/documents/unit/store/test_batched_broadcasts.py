"""A region without readers gets no broadcasts."""

import asyncio
from unittest.mock import Mock

from agent.documents.changes.broadcasts import Broadcasts
from agent.documents.engine.jobs import State
from agent.documents.replication.core.messages import Owners
from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.replication.network import Broadcast


def test_a_batched_peer_gets_broadcasts_once_it_has_sent_one():
    async def run():
        links = {name: Owners([name] * PARTITIONS, {}) for name in ("us/1", "asia/1")}
        service = Mock(state=State(links=links, batched_peers=frozenset({"us/1"})))
        network = Mock()
        broadcasts = Broadcasts(Mock(), service, Mock(peers_watching=lambda key: {"eu/client"}), network)

        def receivers():
            broadcasts.send("rooms", "inn", b"edit")
            return network.broadcast.call_args.args[0]

        assert receivers() == {"eu/client", "asia/1"}
        broadcasts.receive("us/1", Broadcast(1, "rooms", "inn", b"who is here?"))
        assert receivers() == {"eu/client", "asia/1", "us/1"}

    asyncio.run(run())
