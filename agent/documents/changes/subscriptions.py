"""An owner's end of the change streams: which agent watches what in each partition.

An agent subscribes with `FOLLOW`, once for each partition in which it has watchers, however many they are. After each commit, the owner
pushes numbered `News` to it, which the agent does not acknowledge. The agent keeps a `FOLLOW` call open, whose response reveals lost news.
After a loss, or at a new owner, the agent subscribes again with the clocks that it had reached. The change log tells what it has missed.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from msgspec import Struct

from agent.core.clocks.vector import descends
from agent.documents.edits import Edit
from agent.documents.engine.jobs import State
from agent.documents.forwarding.forwarder import Forwarder, Notification, Operation
from agent.documents.keys import DocumentKey, public
from agent.documents.replication.core.partitions import partition_of
from agent.documents.scanner import Reader, Scanner
from agent.documents.service import DocumentService
from agent.documents.store import Changed, NotOwnerError
from agent.documents.watchers import Watchers

HOLD_S: Final = 20.0
"""How long an owner holds a call. The response shows the agent that the stream is alive."""
ABANDONED_S: Final = 30.0
CATCH_UP_CHANGES_MAX: Final = 50_000
Vectors = dict[str, dict[str, int]]
"""Version vectors of one partition, by collection."""


class Topic(NamedTuple):
    collection: str
    name: str
    is_prefix: bool


class Follow(Struct, frozen=True, array_like=True):
    subscriber: int
    """A random number that the agent has chosen."""
    partition: int
    added: list[Topic]
    removed: list[Topic]
    resume_at: Vectors | None
    """Starts a new subscriber, whose topics are all in `added`. The agent knows of every change that these cover."""


class Notice(Struct, frozen=True, array_like=True):
    topic: Topic
    unchanged_at: dict[str, int]
    """A version vector at which the topic was still as the previous notice left it."""
    edits: list[Edit] | None = None
    """Everything that has changed since then, if it is simple enough."""


class News(Struct, frozen=True, array_like=True):
    subscriber: int
    partition: int
    number: int
    """Counts the subscriber's pushes. A response repeats the last number, and has no notices."""
    notices: list[Notice]
    seen: Vectors
    """Every change that these cover has been reported."""


FOLLOW: Final[Operation[Follow, News | None]] = Operation("changes.follow", Follow, News | None, subscribes=True)  # type: ignore[arg-type]
"""None: the owner does not know the subscriber."""
NEWS: Final = Notification("changes.news", list[News])


class Subscriber:
    """One agent's topics in one partition."""

    def __init__(self, id: int, partition: int, peer: str) -> None:
        self.id = id
        self.partition = partition
        self.peer = peer
        self.topics: dict[Topic, Callable[[], None]] = {}
        """Each with the function that unsubscribes."""
        self.collections: set[str] = set()
        self.number = 0
        self.behind_since: Vectors | None = None
        """While it may lack the notices of later changes."""
        self.needs_catch_up = asyncio.Event()
        self.expiry: asyncio.TimerHandle | None = None

    def seen_in(self, state: State) -> Vectors:
        """What it has been told about, if it has had all notices up to this state."""
        if self.behind_since is not None:
            return self.behind_since
        return {name: state.clock(self.partition, name).seen for name in self.collections}

    def fall_behind(self, since: Vectors) -> None:
        self.behind_since = since
        self.needs_catch_up.set()

    def next_news(self, notices: list[Notice], state: State) -> News:
        self.number += 1
        return News(self.id, self.partition, self.number, notices, self.seen_in(state))


class Subscriptions:
    """Tells each agent of the commits to the topics that it watches."""

    def __init__(self, service: DocumentService, scanner: Scanner, forwarder: Forwarder) -> None:
        self._service = service
        self._scanner = scanner
        self._forwarder = forwarder
        self._loop = asyncio.get_running_loop()
        self._subscribers: dict[int, Subscriber] = {}
        self._watchers: dict[int, Watchers[tuple[Subscriber, Topic]]] = {}
        """By partition."""
        self._replicas: set[str] = set()
        """The other replicas' IDs, at the last check."""
        service.change_listeners.append(self._on_changes)
        forwarder.handle(FOLLOW, self._follow)

    def peers_watching(self, key: DocumentKey) -> set[str]:
        """The other agents that have subscribed to exactly this document."""
        return {subscriber.peer for subscriber, topic in self._subscribers_of(key) if subscriber.peer and not topic.is_prefix}

    # -- pushing

    def report_matching(self, partition: int, text: str) -> None:
        """Make the watchers of the partition's topics whose names contain the text read again."""
        for subscriber in list(self._subscribers.values()):
            if subscriber.partition == partition:
                self._report(subscriber, {topic for topic in subscriber.topics if text in topic.name})

    def _on_changes(self, changed: Changed | None, before: State) -> None:
        if changed is None:
            for subscriber in self._subscribers.values():
                subscriber.fall_behind(subscriber.seen_in(before))
        elif changed and self._subscribers:
            self._push(self._notices_of(changed, before), before)

    def _report_departures(self) -> None:
        """A watcher that came from another replica may have seen writes that are now gone with it, so every watcher reads again."""
        former = self._replicas
        self._replicas = {known.progress.replica for known in self._service.replicas}
        if former <= self._replicas:
            return
        for subscriber in self._subscribers.values():
            self._report(subscriber, set(subscriber.topics))

    def _notices_of(self, changed: Changed, before: State) -> dict[Subscriber, list[Notice]]:
        notices: dict[Subscriber, list[Notice]] = defaultdict(list)
        for key, edits in changed.items():
            for subscriber, topic in self._subscribers_of(key):
                if subscriber.behind_since is not None:
                    notices[subscriber].append(Notice(topic, {}))
                    continue
                unchanged_at = before.clock(subscriber.partition, key.collection).seen
                notices[subscriber].append(Notice(topic, unchanged_at, None if topic.is_prefix else edits))
        return notices

    def _push(self, notices: dict[Subscriber, list[Notice]], before: State) -> None:
        """One message for each agent. An agent that reads slowly gets none, and catches up from the log later."""
        by_peer: dict[str, list[News]] = defaultdict(list)
        for subscriber, own_notices in notices.items():
            if self._forwarder.is_congested(subscriber.peer):
                subscriber.fall_behind(subscriber.seen_in(before))
            else:
                by_peer[subscriber.peer].append(subscriber.next_news(own_notices, self._service.state))
        for peer, news in by_peer.items():
            self._forwarder.notify(peer, NEWS, news)

    def _subscribers_of(self, key: DocumentKey) -> list[tuple[Subscriber, Topic]]:
        watchers = self._watchers.get(partition_of(key.id))
        return [] if watchers is None else watchers.of(DocumentKey(key.collection, public(key.id)))

    # -- subscribing

    async def _follow(self, query: Follow, peer: str) -> News | None:
        await self._service.wait_joined(self._loop.time() + 1.0)
        self._require_ownership(query)
        self._service.note_reader()
        self._report_departures()
        if query.resume_at is not None:
            self._subscribers[query.subscriber] = Subscriber(query.subscriber, query.partition, peer)
            self._subscribers[query.subscriber].fall_behind(dict(query.resume_at))
        subscriber = self._subscribers.get(query.subscriber)
        if subscriber is None or subscriber.peer != peer:  # news that took the former route may be lost
            return None
        if subscriber.expiry is not None:
            subscriber.expiry.cancel()
        subscriber.expiry = self._loop.call_later(HOLD_S + ABANDONED_S, self._forget, subscriber.id)
        self._update_topics(subscriber, query)
        if not query.added and not subscriber.needs_catch_up.is_set():
            with suppress(TimeoutError):
                async with asyncio.timeout(HOLD_S):
                    await subscriber.needs_catch_up.wait()
        if subscriber.needs_catch_up.is_set():
            self._require_ownership(query)
            await self._catch_up(subscriber)
        return News(subscriber.id, subscriber.partition, subscriber.number, [], subscriber.seen_in(self._service.state))

    def _require_ownership(self, query: Follow) -> None:
        if not self._service.serves(query.partition):
            self._forget(query.subscriber)
            raise NotOwnerError

    def _update_topics(self, subscriber: Subscriber, query: Follow) -> None:
        watchers = self._watchers.setdefault(subscriber.partition, Watchers())
        for topic in query.removed:
            if (unsubscribe := subscriber.topics.pop(topic, None)) is not None:
                unsubscribe()
        for topic in query.added:
            if topic in subscriber.topics:
                continue
            key = DocumentKey(topic.collection, topic.name)
            subscriber.topics[topic] = watchers.add(key, (subscriber, topic), is_prefix=topic.is_prefix)
            subscriber.collections.add(topic.collection)
            if subscriber.behind_since is not None:
                seen = self._service.state.clock(subscriber.partition, topic.collection).seen
                subscriber.behind_since.setdefault(topic.collection, seen)

    def _forget(self, subscriber_id: int) -> None:
        if (subscriber := self._subscribers.pop(subscriber_id, None)) is not None:
            for unsubscribe in subscriber.topics.values():
                unsubscribe()
            subscriber.topics.clear()

    # -- catching up

    async def _catch_up(self, subscriber: Subscriber) -> None:
        """Report the topics that have changed since it fell behind. Those that change meanwhile are pushed as usual."""
        subscriber.needs_catch_up.clear()
        state = self._service.state
        topics: set[Topic] = set()
        try:
            for collection, after in list(subscriber.seen_in(state).items()):
                seen = state.clock(subscriber.partition, collection).seen
                topics |= await self._changed_topics(subscriber, collection, after, seen)
        except BaseException:
            subscriber.needs_catch_up.set()
            raise
        if not subscriber.needs_catch_up.is_set():
            subscriber.behind_since = None
        self._report(subscriber, topics)

    def _report(self, subscriber: Subscriber, topics: set[Topic]) -> None:
        """Make the topics' watchers read from their cursors."""
        if topics:
            news = subscriber.next_news([Notice(topic, {}) for topic in topics], self._service.state)
            self._forwarder.notify(subscriber.peer, NEWS, [news])

    async def _changed_topics(self, subscriber: Subscriber, collection: str, after: dict[str, int], until: dict[str, int]) -> set[Topic]:
        """All of the collection's if the log cannot tell."""
        if until == after:
            return set()
        scan = partial(_changed_between, collection=collection, after=after, until=until)
        (names,) = await self._scanner.run([subscriber.partition], scan)
        if names is None:
            return {topic for topic in subscriber.topics if topic.collection == collection}
        matches = (match for name in names for match in self._subscribers_of(DocumentKey(collection, name)))
        return {topic for other, topic in matches if other is subscriber}


def _changed_between(reader: Reader, collection: str, after: dict[str, int], until: dict[str, int]) -> set[str] | None:
    """The IDs of the documents that changed. None if the log lacks a change, if there are very many, or if some were lost."""
    if not descends(until, after) or sum(until.values()) - sum(after.values()) > CATCH_UP_CHANGES_MAX:
        return None
    select = "SELECT document FROM $changes WHERE {scope} AND origin = ? AND collection = ? AND sequence > ? AND sequence <= ?"
    names: set[str] = set()
    for origin, last in until.items():
        first = after.get(origin, 0)
        rows = reader.query(select, origin, collection, first, last) if last > first else []
        if len(rows) < last - first:
            return None
        names.update(name for (name,) in rows if name)
    return names
