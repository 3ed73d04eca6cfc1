"""Brings a reply's tokens to a live watch without a request for each.

The reader's agent keeps one call open at the owner, which meanwhile sends it each page as a notification. Only a reply that is streaming
and in memory has such a feed. Its end, a lost page or a slow reader all end the feed, and the watch reads from its cursor.
`token_source.py` is the owner's end.
"""

import asyncio
from contextlib import suppress
from itertools import count
from random import getrandbits
from typing import Final

import msgspec
from msgspec import Struct

from agent.documents.interface.owners import Forwarder, Notification, Operation
from agent.documents.interface.routes import wait_time
from agent.roleplay.chat.conversations.stored_message import STREAMING
from agent.roleplay.chat.personas.request_names import persona_name
from agent.roleplay.chat.replies.live import ReplyKey
from agent.roleplay.chat.replies.reply_tokens import parse_cursor, reply_key
from agent.runtime.api import wire
from agent.runtime.api.call import Call
from agent.runtime.api.errors import ApiError
from agent.runtime.api.live import LiveWatch, Position

WAIT_S_MIN: Final = 1.0
"""A shorter wait is an ordinary poll."""
FIND_OWNER_S: Final = 2.0
UNSENT_BYTES_MAX: Final = 64 * 1024
FRUITLESS_MAX: Final = 3
"""After this many feeds in a row without a page, a watch keeps polling."""


class FeedQuery(Struct, frozen=True, array_like=True):
    feed: int
    key: ReplyKey
    after: str
    hold_s: float


class TokenPage(Struct, frozen=True, array_like=True, gc=False):
    feed: int
    after: str
    cursor: str
    json: bytes


FOLLOW: Final = Operation("reply.follow", FeedQuery, bool, subscribes=True)
"""True: the time is over, and the reply goes on."""
PAGES: Final = Notification("reply.pages", list[TokenPage])


def _joined(pages: list[TokenPage], cursor: str) -> bytes:
    if len(pages) == 1:
        return pages[0].json
    decoded = [msgspec.json.decode(page.json) for page in pages]
    joined: dict[str, object] = {"status": STREAMING, "text": "".join(page["text"] for page in decoded), "cursor": cursor}
    if pieces := [piece for page in decoded for piece in page.get("parts", ())]:
        joined["parts"] = pieces
    return wire.to_json(joined)


class Feed:
    """One live watch's subscription."""

    def __init__(self, live: LiveWatch, key: ReplyKey) -> None:
        self.key = key
        self.task: asyncio.Task[None] | None = None
        self.needs_read = False
        self.fruitless = 0
        self.client_cursor = ""
        self.unsent: list[TokenPage] = []
        """What arrived while the client had no request."""
        self._live = live

    @property
    def cursor(self) -> str:
        return self.unsent[-1].cursor if self.unsent else self.client_cursor

    def on_page(self, page: TokenPage) -> None:
        is_far_behind = bool(self.unsent) and sum(len(unsent.json) for unsent in self.unsent) > UNSENT_BYTES_MAX
        if page.after != self.cursor or is_far_behind:
            self.fall_back()
            return
        self.fruitless = 0
        self.unsent.append(page)
        self.answer()

    def answer(self) -> None:
        if self._live.can_push:
            self.client_cursor = self.cursor
            pages, self.unsent = self.unsent, []
            self._live.push(_joined(pages, self.client_cursor), Position(self.client_cursor))
        else:
            self._live.wake()  # once its client reads again

    def fall_back(self) -> None:
        self.close()
        self.needs_read = True
        self._live.wake()

    def close(self) -> None:
        self.unsent = []
        if self.task is not None:
            self.task.cancel()
            self.task = None


class TokenFeeds:
    """The readers' end."""

    def __init__(self, forwarder: Forwarder) -> None:
        self._forwarder = forwarder
        self._loop = asyncio.get_running_loop()
        self._ids = count(getrandbits(60))
        self._feeds: dict[int, tuple[Feed, object]] = {}
        """Each with the task that follows it under that ID."""
        forwarder.listen(PAGES, self._on_pages)

    def park(self, live: LiveWatch, call: Call) -> bool:
        """Take over a request for a reply's next page. False if it needs a read. Raises ApiError."""
        plan = call.plan
        after = plan.text("after") or "0"
        parse_cursor(after)
        feed = _feed_of(live, reply_key(persona_name(call), plan.text("conversation"), plan.text("id"), plan.text("alternative")))
        if feed.needs_read or wait_time(call) < WAIT_S_MIN:
            feed.needs_read = False
            feed.close()
            return False
        if feed.task is None or after != feed.client_cursor:
            feed.close()
            if feed.fruitless >= FRUITLESS_MAX:
                return False
            feed.fruitless += 1
            feed.client_cursor = after
            feed.task = self._loop.create_task(self._follow(feed, wait_time(call)))
        live.park()
        if feed.unsent:
            feed.answer()
        return True

    async def _follow(self, feed: Feed, hold_s: float) -> None:
        number = next(self._ids)
        task = feed.task
        self._feeds[number] = feed, task
        try:
            with suppress(ApiError, TimeoutError):
                while await self._hold(FeedQuery(number, feed.key, feed.cursor, hold_s)) and feed.task is task:
                    feed.answer()
        finally:
            del self._feeds[number]
            if feed.task is task:
                feed.task = None
                feed.fall_back()

    async def _hold(self, query: FeedQuery) -> bool:
        async with asyncio.timeout(query.hold_s + FIND_OWNER_S):
            return await self._forwarder.call(query.key.document.partition, FOLLOW, query, self._loop.time() + FIND_OWNER_S)

    def _on_pages(self, pages: list[TokenPage]) -> None:
        for page in pages:
            feed, task = self._feeds.get(page.feed, (None, None))
            if feed is not None and feed.task is task:
                feed.on_page(page)


def _feed_of(live: LiveWatch, key: ReplyKey) -> Feed:
    earlier = live.subscription
    if isinstance(earlier, Feed) and earlier.key == key:
        return earlier
    if earlier is not None:
        earlier.close()
    feed = Feed(live, key)
    live.subscription = feed
    return feed
