"""Messages for a document's subscribers on other agents, such as presence or a live reply's tokens. Best effort, and never stored."""

import asyncio
from collections.abc import Callable
from random import getrandbits
from typing import Final

from cachetools import FIFOCache

from agent.documents.changes.subscriptions import Subscriptions
from agent.documents.forwarding.forwarder import Forwarder
from agent.documents.keys import DocumentKey
from agent.documents.replication.core.partitions import partition_of
from agent.documents.replication.network import Broadcast, Network
from agent.documents.service import READER_S, DocumentService
from agent.documents.watchers import Subscribers
from agent.runtime.api.errors import NO, ApiError

BROADCAST_BYTES_MAX: Final = 2 * 1024 * 1024
RECENT_BROADCASTS: Final = 16_384


class Broadcasts:
    """An agent sends a message to the document's owner, which passes it on to the agents that follow the document and to other regions.

    `service` and `subscriptions` are None on a client, and `network` without a cluster.
    """

    def __init__(
        self, forwarder: Forwarder, service: DocumentService | None, subscriptions: Subscriptions | None, network: Network | None
    ) -> None:
        self._forwarder = forwarder
        self._service = service
        self.subscriptions = subscriptions
        self._network = network
        self._loop = asyncio.get_running_loop()
        self._subscribers: Subscribers[Callable[[bytes], None]] = Subscribers()
        self._pollers: dict[DocumentKey, dict[str, asyncio.TimerHandle]] = {}
        """At the owner, the agents that have polled recently."""
        self._recent: FIFOCache[int, None] = FIFOCache(RECENT_BROADCASTS)
        self._heard_until: dict[str, float] = {}
        """A batched peer that broadcasts has a reader, who may need a response before that peer's heartbeat reports it."""
        self.on_passed: Callable[[Broadcast, str], None] | None = None
        """Gets each new broadcast and its source, for other cells."""
        if network is not None:
            network.on_broadcast = self.receive

    def send(self, collection: str, name: str, payload: bytes) -> None:
        """Pass a message to the document's subscribers on other agents. Raises ApiError."""
        if len(payload) > BROADCAST_BYTES_MAX:
            raise ApiError(413, "too_large", f"a broadcast may have at most {BROADCAST_BYTES_MAX} bytes", NO)
        self._pass_on(Broadcast(getrandbits(63), collection, name, payload), "")

    def subscribe(self, collection: str, name: str, callback: Callable[[bytes], None]) -> Callable[[], None]:
        return self._subscribers.add(DocumentKey(collection, name), callback)

    def add_poller(self, key: DocumentKey, peer: str, duration_s: float) -> None:
        """Also send to an agent that follows the document by polling, and so has no subscription."""
        pollers = self._pollers.setdefault(key, {})
        if peer in pollers:
            pollers[peer].cancel()
        pollers[peer] = self._loop.call_later(duration_s, self._forget_poller, key, peer)

    def _forget_poller(self, key: DocumentKey, peer: str) -> None:
        del self._pollers[key][peer]
        if not self._pollers[key]:
            del self._pollers[key]

    def receive(self, peer: str, broadcast: Broadcast) -> None:
        if broadcast.id not in self._recent:
            self._pass_on(broadcast, peer)
            for callback in self._subscribers.of(DocumentKey(broadcast.collection, broadcast.topic)):
                callback(broadcast.payload)

    def _pass_on(self, broadcast: Broadcast, source: str) -> None:
        network = self._network
        service = self._service
        partition = partition_of(broadcast.topic)
        if network is None and self.on_passed is None:
            return
        self._recent[broadcast.id] = None
        if self.on_passed is not None:
            self.on_passed(broadcast, source)
        if network is None:
            return
        if service is None or not service.serves(partition):
            peers = set() if source else {self._forwarder.owners.names[partition]}
        else:
            assert self.subscriptions is not None
            key = DocumentKey(broadcast.collection, broadcast.topic)
            peers = {*self._pollers.get(key, ()), *self.subscriptions.peers_watching(key)}
            peers.update(link.names[partition] for link in service.state.links.values())
            peers -= self._without_readers(service.state.batched_peers, source)
        network.broadcast(peers - {source}, broadcast)

    def _without_readers(self, batched: frozenset[str], source: str) -> set[str]:
        now = self._loop.time()
        if source in batched:
            self._heard_until = {peer: until for peer, until in self._heard_until.items() if until > now}
            self._heard_until[source] = now + READER_S
        return {peer for peer in batched if self._heard_until.get(peer, 0.0) <= now}
