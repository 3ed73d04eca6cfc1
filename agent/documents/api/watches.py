"""Serves watches at the agent that the client is connected to, so that waiting costs the owners nothing.

A watch subscribes to its topics, and asks the owner for a page without waiting. While pages are empty, it reads again only after a
change stream has reported one of its topics. A long poll waits for that in its task. A watch of a live connection is parked instead.
It gets a conversation's new messages from the stream itself, without any read. Watches of the same documents share their read.
"""

import asyncio
import sys
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple, Protocol

import msgspec
from msgspec import Raw

from agent.core.clocks.session_token import decode_token, encode_token
from agent.core.clocks.vector import descends, merge
from agent.documents.api.requests import path_name, wait_time
from agent.documents.api.watch_pages import Listed, Page, decode_page
from agent.documents.changes.streams import ChangeStreams
from agent.documents.changes.subscriptions import Notice, Topic
from agent.documents.consistency.levels import VERSION_ENTRIES_MAX
from agent.documents.crdt.operations import NAME_LENGTH_MAX
from agent.documents.edits import EDIT_BYTES_MAX
from agent.documents.replication.core.partitions import PARTITIONS, partition_of
from agent.documents.residency import AT_HOME_PARAMETER, HELD_WATCH
from agent.runtime.api import wire
from agent.runtime.api.call import BufferedCall, Call
from agent.runtime.api.errors import ApiError
from agent.runtime.api.live import LiveWatch, Position, watch_of
from agent.runtime.api.plan import CallPlan
from agent.runtime.task_set import TaskSet

READS_MAX: Final = 16
"""For each partition. A change that concerns thousands of watchers must not queue thousands of reads before other requests."""
NOTICES_MAX: Final = 64
"""A watch that falls further behind reads from the owner."""
STATES_PER_REQUEST: Final = 3
"""Pushed pages queue at a slow client, which wants a document's latest state instead of each one."""
RECENT_DOCUMENTS: Final = 256
"""A failover loses only the latest writes, so a live watch remembers this many of the documents that it has delivered."""
LEVEL_PARAMETERS: Final = frozenset({"level", "fallback", "max_staleness"})
_LISTING_HANDLER: Final = "documents.get"
READ_S: Final = 10.0
_OWN_PARAMETERS: Final = frozenset({"after", "session", "wait", "timeout"})
_decode_fields = msgspec.json.Decoder(dict[str, Raw]).decode


class Listing(NamedTuple):
    """What a watch asks for, without its position."""

    collection: str
    parameters: tuple[tuple[str, bytes], ...]

    @classmethod
    def of(cls, plan: CallPlan) -> Listing:
        parameters = sorted(item for item in plan.parameters.items() if item[0] not in _OWN_PARAMETERS)
        return cls(plan.name.decode(), tuple(parameters))


class Request(NamedTuple):
    listing: Listing
    cursor: str
    session: str
    """Empty for the watches whose sessions the replica is known to have."""

    def parameters(self) -> dict[str, bytes]:
        return {**dict(self.listing.parameters), "after": self.cursor.encode(), "session": self.session.encode(), AT_HOME_PARAMETER: b""}


class SharedPage:
    """A page, as each session receives it."""

    def __init__(self, request: Request, page: Page, body: bytes) -> None:
        self.page = page
        self._collection = request.listing.collection
        self._body = body
        self._by_session = {request.session: (body, page.session)}

    def for_session(self, session: str) -> tuple[bytes, str] | None:
        """The body and its session token. None if the token would be so long that the owner must shorten it."""
        if session not in self._by_session:
            version = merge(decode_token(self._collection, session), decode_token(self._collection, self.page.session))
            if len(version) > VERSION_ENTRIES_MAX:
                return None
            token = encode_token(self._collection, version)
            body = self._body if token == self.page.session else wire.to_json({**_decode_fields(self._body), "session": token})
            self._by_session[session] = body, token
        return self._by_session[session]


def unconfirmed_session(collection: str, session: str, confirmed: str) -> str:
    """The session token, or an empty string if the `confirmed` one implies it."""
    if not session or session == confirmed:
        return ""
    try:
        return "" if descends(decode_token(collection, confirmed), decode_token(collection, session)) else session
    except ValueError:
        return session  # the owner refuses it


class Reader(Protocol):
    def begin_shared_read(self, request: Request) -> bool:
        """False if it no longer waits for this read."""

    def end_shared_read(self, request: Request, shared: SharedPage | None) -> None:
        """With None, the watch must read for itself."""


ReadListing = Callable[[str, dict[str, bytes], bytes, float], Awaitable[bytes]]
"""Takes the collection, the parameters, a body and a timeout. Raises ApiError."""


class SharedReads:
    """Lets the live watches that would send the same request after a change share one read, whose page is pushed to all of them.

    The watches were authorized when they were parked. After any failure, each reads for itself, and so gets its own error.
    """

    def __init__(self, read: ReadListing, turns: Sequence[asyncio.Semaphore]) -> None:
        self._read = read
        self._turns = turns
        self._waiting: dict[Request, tuple[Request, list[Reader]]] = {}
        self._tasks = TaskSet()

    def join(self, request: Request, reader: Reader, partition: int) -> Request:
        """Returns the object by which the reader can tell this read from a later one with an equal request."""
        if request not in self._waiting:
            self._waiting[request] = request, []
            self._tasks.start(self._run(request, partition))
        request, readers = self._waiting[request]
        readers.append(reader)
        return request

    async def _run(self, request: Request, partition: int) -> None:
        readers: list[Reader] = []
        shared = None
        try:
            async with self._turns[partition]:
                _, joined = self._waiting.pop(request)
                readers = [reader for reader in joined if reader.begin_shared_read(request)]
                if readers:
                    shared = await self._page(request)
        finally:
            for reader in readers:
                reader.end_shared_read(request, shared)

    async def _page(self, request: Request) -> SharedPage | None:
        try:
            body = await self._read(request.listing.collection, request.parameters(), b"", READ_S)
        except ApiError:
            return None
        if len(body) > EDIT_BYTES_MAX:
            return None  # it would lie in the buffers of all connections at once
        page = decode_page(body)
        is_ordinary = page.is_local and not (page.more or page.restarted or page.reset or page.writes_lost)
        return SharedPage(request, page, body) if is_ordinary else None


class HasBody(Protocol):
    def __init__(self, body: bytes) -> None: ...

    @property
    def body(self) -> bytes: ...


class Interest(NamedTuple):
    partition: int
    topic: Topic


class Watcher:
    """One watch's subscription, and whether its last page is still the latest."""

    __slots__ = (
        "_client_cursor",
        "_cursor",
        "_level",
        "_listing",
        "_live",
        "_notices",
        "_required",
        "_session",
        "_shared_request",
        "_streams",
        "interests",
        "on_change",
        "recent",
        "shared_reads",
    )

    def __init__(self, streams: ChangeStreams, interests: tuple[Interest, ...]) -> None:
        self.interests = interests
        self.on_change: Callable[[], None] | None = None
        self.recent: tuple[str, ...] = ()
        """The IDs of the documents that it has delivered last."""
        self.shared_reads: SharedReads | None = None
        """Set for a live watch of documents."""
        self._listing: Listing | None = None
        self._shared_request: Request | None = None
        """The shared read for which it waits."""
        self._streams = streams
        self._client_cursor: str | None = None
        """What the client will send as `after`, if the last read has returned everything."""
        self._cursor = ""
        """From the last read. It is later than the client's after an empty page, which the client never sees."""
        self._notices: list[tuple[int, Notice]] = []
        """By partition, since the last read began."""
        self._level = ""
        """Of the last read, if pushed edits can continue it."""
        self._session = ""
        """From the last read, so the replica has it."""
        self._live: LiveWatch | None = None
        self._required = ""
        """The session token of the parked request."""
        for partition, topic in interests:
            streams[partition].add(topic, self._on_notice)

    @classmethod
    def interests_of(cls, call: Call) -> tuple[Interest, ...]:
        """What a request watches. Nothing if it is no watch of stored data, or so malformed that the owner will refuse it."""
        topic = cls._topic_of(call)
        if topic is None or len(topic.name) > NAME_LENGTH_MAX:
            return ()
        return tuple(Interest(partition, topic) for partition in cls._partitions_of(topic))

    @classmethod
    def _topic_of(cls, call: Call) -> Topic | None:
        collection = path_name(call)
        if "/" in collection:
            return None
        only = call.plan.text("id")
        return Topic(collection, only or call.plan.text("prefix"), is_prefix=not only)

    @classmethod
    def _partitions_of(cls, topic: Topic) -> Iterable[int]:
        if topic.is_prefix and "/" not in topic.name:
            return range(PARTITIONS)
        return [partition_of(topic.name)]

    async def confirm(self) -> None:
        for partition, topic in self.interests:
            await self._streams[partition].confirm(topic)

    def close(self) -> None:
        self._shared_request = None
        for partition, topic in self.interests:
            self._streams[partition].remove(topic, self._on_notice)

    def _on_notice(self, partition: int, notice: Notice) -> None:
        if len(self._notices) < NOTICES_MAX:
            self._notices.append((partition, notice))
        else:
            self._level = ""
        if self._live is not None:
            self._push_or_wake(self._live)
        elif self.on_change is not None:
            self.on_change()

    def park(self, live: LiveWatch, plan: CallPlan) -> bool:
        """Take over a request whose cursor follows the last page. False if it needs a read."""
        if self._shared_request is not None:
            self._leave_shared_read()
        if plan.text("after") != self._client_cursor:
            return False
        if not LEVEL_PARAMETERS.isdisjoint(plan.parameters):
            self._level = ""
        self._live = live
        self._required = plan.text("session")
        pushed = self._pushed_page() if self._notices else None
        if self.shared_reads is not None:
            self._listing = Listing.of(plan)
        if self._notices and not self._share_read():
            return False
        live.park()
        if pushed is not None:
            live.push(*pushed)
        return True

    def _push_or_wake(self, live: LiveWatch) -> None:
        if live.can_push and (pushed := self._pushed_page()) is not None:
            live.push(*pushed)
        elif not (live.can_push and self._share_read()):
            live.wake()

    def _share_read(self) -> bool:
        """Wait for a shared read, unless a notice may mean more than a change, such as a refusal or a move to another cell."""
        if self.shared_reads is None or self._listing is None or not self._level:
            return False
        if not all(notice.unchanged_at for _, notice in self._notices):
            return False
        if self._shared_request is None:
            session = unconfirmed_session(self._listing.collection, self._required, self._session)
            request = Request(self._listing, self._cursor, session)
            self._shared_request = self.shared_reads.join(request, self, self.interests[0].partition)
        return True

    def begin_shared_read(self, request: Request) -> bool:
        if request is not self._shared_request:
            return False
        self._notices = []
        return True

    def end_shared_read(self, request: Request, shared: SharedPage | None) -> None:
        live = self._live
        if request is not self._shared_request or live is None:
            return
        response = shared.for_session(self._required) if shared is not None and live.can_push else None
        if shared is None or response is None:
            self._leave_shared_read()
            live.wake()
            return
        body, self._session = response
        self._shared_request = None
        self._cursor = shared.page.cursor
        if shared.page.documents:
            self._client_cursor = self._cursor
            self._required = self._session
            self.remember(shared.page.documents)
            live.push(body, Position(self._cursor, self._session), STATES_PER_REQUEST)
        if self._notices:
            self._push_or_wake(live)

    def _leave_shared_read(self) -> None:
        """The notices may be gone, so the next request must read."""
        self._shared_request = None
        self._client_cursor = None

    def begin_read(self, after: str) -> str:
        """Returns the cursor to read from."""
        if after == self._client_cursor:
            after = self._resume_cursor()
        self._client_cursor = None
        self._notices = []
        return after

    def end_read(self, plan: CallPlan, page: Page) -> None:
        after = plan.text("after")
        self._cursor = page.cursor
        is_local = page.is_local and LEVEL_PARAMETERS.isdisjoint(plan.parameters)
        self._level = sys.intern(page.consistency) if is_local and len(self._notices) < NOTICES_MAX else ""
        self._session = page.session
        if not page.more:
            self._client_cursor = after if page.is_empty else page.cursor

    def remember(self, documents: list[Listed]) -> None:
        latest_first = dict.fromkeys([*(document.id for document in reversed(documents)), *self.recent])
        self.recent = tuple(latest_first)[:RECENT_DOCUMENTS]

    def _pushed_page(self) -> tuple[bytes, Position] | None:
        """Turn the notices into the next page, if they hold all of it."""
        return None

    def _resume_cursor(self) -> str:
        return self._cursor


class Watches:
    """Serves long polls and live watches from the change streams, and reads from an owner only after a change."""

    def __init__(self, streams: ChangeStreams, kinds: Mapping[str, type[Watcher]], read_listing: ReadListing) -> None:
        self._kinds: dict[str, type[Watcher]] = {_LISTING_HANDLER: Watcher, **kinds}
        self._loop = asyncio.get_running_loop()
        self._streams = streams
        self.feeds: dict[str, Callable[[LiveWatch, Call], bool]] = {}
        """By handler, the `serve_from_memory` of watches whose data is not stored."""
        self._reads = [asyncio.Semaphore(READS_MAX) for _ in range(PARTITIONS)]
        self._shared_reads = SharedReads(read_listing, self._reads)

    def _interests_of(self, handler: str, call: Call) -> tuple[Interest, ...]:
        return self._kinds[handler].interests_of(call) if handler in self._kinds else ()

    def serve_from_memory(self, handler: str, call: Call) -> bool:
        """Park a live watch that has no news, or answer it from pushed edits. False if it needs `serve`."""
        live = watch_of(call)
        if live is None:
            return False
        if handler in self.feeds:
            return self.feeds[handler](live, call)
        watcher = live.subscription
        if not isinstance(watcher, Watcher) or not wait_time(call):
            return False
        if watcher.interests != self._interests_of(handler, call) or type(watcher) is not self._kinds[handler]:
            return False
        return watcher.park(live, call.plan)

    async def serve[ReplyT: HasBody](self, handler: str, call: Call, read: Callable[[Call], Awaitable[ReplyT]]) -> ReplyT | None:
        """The first page with a change, or an empty one after the request's `wait`. None if a live watch has been parked."""
        interests = self._interests_of(handler, call) if wait_time(call) else ()
        if not interests:
            return await read(call)
        end = self._loop.time() + wait_time(call)
        try:
            if (live := watch_of(call)) is not None:
                return await self._serve_live(handler, call, read, live, interests)
            return await self._serve_poll(handler, call, read, interests)
        except ApiError as error:
            if error.code != HELD_WATCH:
                raise
        wait = b"%.3fs" % max(end - self._loop.time(), 0.0)
        return await read(_call_with(call.plan, {**call.plan.parameters, "wait": wait}))

    async def _serve_live[ReplyT: HasBody](
        self, handler: str, call: Call, read: Callable[[Call], Awaitable[ReplyT]], live: LiveWatch, interests: tuple[Interest, ...]
    ) -> ReplyT | None:
        watcher = live.subscription
        if not isinstance(watcher, Watcher) or watcher.interests != interests or type(watcher) is not self._kinds[handler]:
            if watcher is not None:
                watcher.close()
            watcher = live.subscription = self._kinds[handler](self._streams, interests)
            if handler == _LISTING_HANDLER:
                watcher.shared_reads = self._shared_reads
        while not watcher.park(live, call.plan):
            await watcher.confirm()
            async with self._turn(watcher):
                if live.defer_if_unread():
                    return None
                reply, page = await _read(call, read, watcher)
            if page.restarted:
                reply = await _with_lost_documents(reply, call, read, watcher.recent)
            if not page.is_empty:
                watcher.remember(page.documents)
                return reply
        return None

    async def _serve_poll[ReplyT: HasBody](
        self, handler: str, call: Call, read: Callable[[Call], Awaitable[ReplyT]], interests: tuple[Interest, ...]
    ) -> ReplyT:
        end = self._loop.time() + wait_time(call)
        changed = asyncio.Event()
        watcher = self._kinds[handler](self._streams, interests)
        watcher.on_change = changed.set
        try:
            while True:
                changed.clear()
                await watcher.confirm()
                async with self._turn(watcher):
                    reply, page = await _read(call, read, watcher)
                if not page.is_empty:
                    return reply
                with suppress(TimeoutError):
                    async with asyncio.timeout_at(end):
                        await changed.wait()
                if not changed.is_set() or self._loop.time() >= end:
                    return reply
        finally:
            watcher.close()

    def _turn(self, watcher: Watcher) -> asyncio.Semaphore:
        return self._reads[watcher.interests[0].partition]


async def _read[ReplyT: HasBody](call: Call, read: Callable[[Call], Awaitable[ReplyT]], watcher: Watcher) -> tuple[ReplyT, Page]:
    plan = call.plan
    parameters = {name: value for name, value in plan.parameters.items() if name != "wait"}
    parameters["after"] = watcher.begin_read(plan.text("after")).encode()
    parameters[AT_HOME_PARAMETER] = b""
    reply = await read(_call_with(plan, parameters))
    page = decode_page(reply.body)
    watcher.end_read(plan, page)
    return reply, page


def _call_with(plan: CallPlan, parameters: dict[str, bytes]) -> Call:
    return BufferedCall(CallPlan(plan.sender, plan.method, plan.route, plan.name, parameters, plan.timeout_s))


async def _with_lost_documents[ReplyT: HasBody](
    reply: ReplyT, call: Call, read: Callable[[Call], Awaitable[ReplyT]], delivered: Iterable[str]
) -> ReplyT:
    """Add a deletion for each delivered document that the store has no trace of, for the clients that ignore `restarted`."""
    listed = {document.id for document in decode_page(reply.body).documents}
    fields = _decode_fields(reply.body)
    documents: list[object] = [*msgspec.json.decode(fields["documents"], type=list[Raw])]
    for name in sorted(set(delivered) - listed):
        stored = await read(_call_with(call.plan, {"id": name.encode()}))
        if not decode_page(stored.body).documents:
            documents.append({"collection": path_name(call), "id": name, "value": None, "conflicts": []})
    return type(reply)(wire.to_json({**fields, "documents": documents}))
