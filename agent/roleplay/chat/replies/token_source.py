"""The owner's end of the token feeds. See `token_feeds.py`.

A feed's task only waits for its end. Pages are built once in an iteration of the event loop, and each agent gets one notification.
"""

import asyncio
from collections import defaultdict
from contextlib import suppress
from functools import partial

from agent.documents.interface.owners import Forwarder
from agent.roleplay.chat.conversations.stored_message import STREAMING
from agent.roleplay.chat.replies.live import Replies, Reply
from agent.roleplay.chat.replies.reply_tokens import page_of, parse_cursor
from agent.roleplay.chat.replies.token_feeds import FOLLOW, PAGES, UNSENT_BYTES_MAX, FeedQuery, TokenPage
from agent.runtime.api import wire


class _Follower:
    def __init__(self, reply: Reply, query: FeedQuery, peer: str) -> None:
        self.peer = peer
        self.ended = asyncio.Event()
        self._reply = reply
        self._run = reply.run
        self._feed = query.feed
        self._cursor = query.after
        self.offset, self._parts_offset = parse_cursor(query.after)

    def next_page(self) -> TokenPage | None:
        """The tokens after the follower's cursor. None if there is nothing new, or the feed has ended."""
        reply = self._reply
        if not reply.is_streaming or reply.has_moved or reply.is_abandoned or reply.run != self._run:
            self.ended.set()
            return None
        length, parts_length = reply.output.lengths
        has_parts = self._parts_offset is not None and parts_length > self._parts_offset
        if length <= self.offset and not has_parts:
            return None
        page = page_of(reply.output, self.offset, self._parts_offset)
        json = wire.to_json({"status": STREAMING, **page})
        if len(json) > UNSENT_BYTES_MAX:
            self.ended.set()
            return None
        after = self._cursor
        self._cursor = str(page["cursor"])
        self.offset = max(self.offset, length)
        if has_parts:
            self._parts_offset = parts_length
        return TokenPage(self._feed, after, self._cursor, json)


class TokenSource:
    def __init__(self, forwarder: Forwarder, replies: Replies) -> None:
        self._forwarder = forwarder
        self._replies = replies
        self._loop = asyncio.get_running_loop()
        self._due: dict[_Follower, None] = {}
        forwarder.handle(FOLLOW, self._follow)

    async def _follow(self, query: FeedQuery, peer: str) -> bool:
        reply = self._replies.get(query.key)
        if reply is None or not self._forwarder.serves(query.key.document.partition):
            return False
        follower = _Follower(reply, query, peer)
        async with self._replies.watching(reply, follower.offset):
            self._on_change(follower)
            with self._replies.reading(reply, partial(self._on_change, follower)), suppress(TimeoutError):
                async with asyncio.timeout(query.hold_s):
                    await follower.ended.wait()
        self._send_pages()  # they must arrive before the response
        return not follower.ended.is_set()

    def _on_change(self, follower: _Follower) -> None:
        if not self._due:
            self._loop.call_soon(self._send_pages)
        self._due[follower] = None

    def _send_pages(self) -> None:
        by_peer: dict[str, list[_Follower]] = defaultdict(list)
        for follower in self._due:
            if not follower.ended.is_set():
                by_peer[follower.peer].append(follower)
        self._due = {}
        for peer, followers in by_peer.items():
            if self._forwarder.is_congested(peer):
                for follower in followers:
                    follower.ended.set()
            elif pages := [page for follower in followers if (page := follower.next_page()) is not None]:
                self._forwarder.notify(peer, PAGES, pages)
