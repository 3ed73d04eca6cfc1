"""Documents of raw Yjs updates, with their presence, for rooms. Only the owner and the agents that follow a document do any work for it."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from random import getrandbits
from typing import Final

from msgspec import Struct

from agent.core.crdt.document import Document
from agent.core.crdt.entries import Entry, Kind
from agent.core.replication.partitions import partition_of
from agent.documents.cache import DocumentKey
from agent.documents.config import DocumentsConfig
from agent.documents.forwarding import Forwarder, Operation, Q, R
from agent.documents.replica import Write
from agent.documents.replication.network import Broadcast, Network
from agent.documents.service import DocumentService, Subscribers, check_collection, check_name
from agent.documents.storage.database import UNPARTITIONED
from agent.runtime.api.errors import NO, ApiError

FIELD: Final = ("yjs",)
UPDATE_BYTES_MAX: Final = 4 * 1024 * 1024
BROADCAST_BYTES_MAX: Final = 64 * 1024
RECENT_BROADCASTS: Final = 16_384
TIMEOUT_S: Final = 10.0
POLL_S: Final = 20.0
RETRY_S: Final = 0.5


class Poll(Struct, frozen=True, array_like=True):
    key: DocumentKey
    held: dict[str, int] = {}
    """The last change that the follower has from each origin."""
    since: int | None = None
    """Identifies the lifetime of the content that it has. Compaction preserves it, and a deletion does not."""
    wait_s: float = 0.0


class News(Struct, frozen=True, array_like=True):
    updates: list[bytes]
    held: dict[str, int]
    since: int | None


class Append(Struct, frozen=True, array_like=True):
    key: DocumentKey
    update: bytes


_POLL: Final = Operation("yjs.poll", Poll, News)
_APPEND: Final = Operation("yjs.append", Append, bool)


def _news(poll: Poll, document: Document) -> News:
    entries = document.field(FIELD).entries(Kind.YJS)
    new, held = sorted((entry for entry in entries if entry.id[1] > poll.held.get(entry.id[0], 0)), key=Entry.order), dict(poll.held)
    for entry in new:
        held[entry.id[0]] = max(held.get(entry.id[0], 0), entry.id[1])
    return News([entry.value for entry in new], held, min((entry.since for entry in entries), default=None))


class Following:
    """One document's updates, from `load` until `close`. `deliver` gets other agents' updates at least once, and None for a deletion."""

    def __init__(self, forwarder: Forwarder, key: DocumentKey, deliver: Callable[[bytes | None], None]) -> None:
        self._forwarder = forwarder
        self._key = key
        self._partition = partition_of(key[1])
        self._deliver = deliver
        self._loop = asyncio.get_running_loop()
        self._own: set[bytes] = set()
        self._task: asyncio.Task[None] | None = None
        self._closed = False

    async def load(self) -> list[bytes]:
        """The stored updates. They may overlap, so merge them before applying them. Raises ApiError."""
        news = await self._poll(Poll(self._key))
        if not self._closed:
            self._task = self._loop.create_task(self._follow(Poll(self._key, news.held, news.since, POLL_S)))
        return news.updates

    async def append(self, update: bytes) -> None:
        """Durably store an update that the caller has validated. Raises ApiError."""
        if len(update) > UPDATE_BYTES_MAX:
            raise ApiError(413, "too_large", f"an update may have at most {UPDATE_BYTES_MAX} bytes", NO)
        self._own = {update}  # an echo of an earlier one is harmless
        await self._call(_APPEND, Append(self._key, update), 0.0)

    def close(self) -> None:
        self._closed = True
        if self._task is not None:
            self._task.cancel()

    async def _call(self, operation: Operation[Q, R], query: Q, wait_s: float) -> R:
        deadline = self._loop.time() + wait_s + TIMEOUT_S
        try:
            async with asyncio.timeout_at(deadline + RETRY_S):
                return await self._forwarder.call(self._partition, operation, query, deadline)
        except TimeoutError:
            raise ApiError(504, "timeout", "document storage did not respond in time") from None

    async def _poll(self, poll: Poll) -> News:
        return await self._call(_POLL, poll, poll.wait_s)

    async def _follow(self, poll: Poll) -> None:
        while True:
            try:
                news = await self._poll(poll)
            except ApiError:
                await asyncio.sleep(RETRY_S)
                continue
            if poll.since is not None and (news.since is None or news.since > poll.since):
                self._deliver(None)
            for update in news.updates:
                if update not in self._own:
                    self._deliver(update)
            poll = Poll(self._key, news.held, news.since, POLL_S)


class YjsDocuments:
    """`service` is None on a client, and `network` without a cluster."""

    def __init__(
        self, config: DocumentsConfig, region: str, forwarder: Forwarder, service: DocumentService | None, network: Network | None
    ) -> None:
        self._config = config
        self._region = region
        self._forwarder = forwarder
        self._service = service
        self._network = network
        self._loop = asyncio.get_running_loop()
        self._subscribers: Subscribers[Callable[[bytes], None]] = Subscribers()
        self._followers: dict[DocumentKey, dict[str, asyncio.TimerHandle]] = {}
        """At the owner, the agents that have polled recently."""
        self._recent: OrderedDict[int, None] = OrderedDict()
        if service is not None:
            forwarder.handle(_POLL, partial(self._serve_poll, service))
            forwarder.handle(_APPEND, partial(self._serve_append, service))
        if network is not None:
            network.on_broadcast = self._on_broadcast

    def follow(self, collection: str, name: str, deliver: Callable[[bytes | None], None]) -> Following:
        """Raises ApiError."""
        key = check_collection(self._config, self._region, collection), check_name("document ID", name)
        return Following(self._forwarder, key, deliver)

    async def _serve_poll(self, service: DocumentService, poll: Poll, peer: str) -> News:
        key, end = service.key(*poll.key), self._loop.time() + poll.wait_s
        await service.wait_joined(self._loop.time() + TIMEOUT_S)
        if peer:
            self._note_follower(key, peer)
        while True:
            with service.watching(key) as changed:
                news = (await service.inspect(key, partial(_news, poll))).value
                if news.updates or news.since != poll.since or self._loop.time() >= end:
                    return news
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(end):
                        await changed.wait()

    async def _serve_append(self, service: DocumentService, append: Append, peer: str) -> bool:
        await service.wait_joined(self._loop.time() + TIMEOUT_S)
        await service.write(service.key(*append.key), Write(lambda editor: editor.append_update(FIELD, append.update)))
        return True

    # -- presence

    def _note_follower(self, key: DocumentKey, peer: str) -> None:
        followers = self._followers.setdefault(key, {})
        if peer in followers:
            followers[peer].cancel()
        followers[peer] = self._loop.call_later(POLL_S + TIMEOUT_S, self._forget_follower, key, peer)

    def _forget_follower(self, key: DocumentKey, peer: str) -> None:
        del self._followers[key][peer]
        if not self._followers[key]:
            del self._followers[key]

    def broadcast(self, collection: str, name: str, payload: bytes) -> None:
        """Send to the document's subscribers on other agents. Best effort, and never stored."""
        if len(payload) > BROADCAST_BYTES_MAX:
            raise ApiError(413, "too_large", f"a broadcast may have at most {BROADCAST_BYTES_MAX} bytes", NO)
        self._pass_on(Broadcast(getrandbits(63), collection, name, payload), "")

    def subscribe_broadcasts(self, collection: str, name: str, callback: Callable[[bytes], None]) -> Callable[[], None]:
        return self._subscribers.add((collection, name), callback)

    def _on_broadcast(self, peer: str, broadcast: Broadcast) -> None:
        if broadcast.id not in self._recent:
            self._pass_on(broadcast, peer)
            for callback in self._subscribers.of((broadcast.collection, broadcast.topic)):
                callback(broadcast.payload)

    def _pass_on(self, broadcast: Broadcast, source: str) -> None:
        network, service, partition = self._network, self._service, partition_of(broadcast.topic)
        if network is None:
            return
        self._recent[broadcast.id] = None
        if len(self._recent) > RECENT_BROADCASTS:
            self._recent.popitem(last=False)
        if service is None or not service.serves(partition):
            peers = set() if source else {self._forwarder.owners.names[partition]}
        elif service.state.format == UNPARTITIONED:
            peers = network.connected
        else:
            followers = self._followers.get((broadcast.collection, broadcast.topic), ())
            peers = {*followers, *(link.names[partition] for link in service.state.links.values())}
        network.broadcast(peers - {source}, broadcast)
