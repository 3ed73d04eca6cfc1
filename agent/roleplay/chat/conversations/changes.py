"""Follows a conversation by what has changed in it.

A cursor is the vector clock of the conversation's partition, so it holds on every replica. The change log names the messages that were
touched since. Where it cannot, such as after `documents.history`, the watcher starts again from the latest messages. So does one
whose cursor covers changes that a failover or restore has lost.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from msgspec import Raw

from agent.core.clocks.session_token import decode_token, encode_token
from agent.core.clocks.vector import descends, merge
from agent.documents.crdt.document import Document
from agent.documents.crdt.entries import Entry, Kind
from agent.documents.crdt.partial import Selection
from agent.documents.interface.jobs import Need, Replica
from agent.documents.interface.routes import ReadResult
from agent.documents.interface.scans import Reader, Scanner, changes_between
from agent.documents.interface.service import DocumentService, Versioned
from agent.documents.keys import DocumentKey
from agent.documents.replication.core import folding
from agent.roleplay.chat.conversations import branches, deleted_messages, history
from agent.roleplay.chat.conversations import conversation_model as conversation
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.runtime.api.errors import bad

TOUCHED_MAX: Final = 256
_START: Final = {"0": 0}
"""Keeps the cursor of an empty partition from being empty."""


class Delta(NamedTuple):
    seen: dict[str, int]
    reset: bool = False
    messages: tuple[Raw, ...] = ()
    deleted: tuple[str, ...] = ()
    metadata: object = None
    more: bool = False

    def response(self) -> dict[str, object]:
        fields: dict[str, object] = {
            "reset": self.reset,
            "messages": self.messages,
            "deleted": self.deleted,
            "more": self.more,
            "cursor": encode_token("c", self.seen or _START),
        }
        if self.metadata is not None:
            fields["metadata"] = self.metadata
        return fields

    @property
    def is_empty(self) -> bool:
        return not (self.reset or self.messages or self.deleted or self.metadata is not None)


def parse_cursor(cursor: str) -> dict[str, int] | None:
    if not cursor:
        return None
    with suppress(ValueError):
        if seen := decode_token("c", cursor):
            return seen
    raise bad("after", cursor, "the cursor of an earlier response")


class Touched(NamedTuple):
    messages: set[str]
    has_other: bool
    """Whether anything but messages has changed."""
    has_switched: bool
    """Whether another branch was selected."""


def touched_between(reader: Reader, key: DocumentKey, after: dict[str, int], seen: dict[str, int]) -> Touched | None:
    """What the changes between two clocks did to the conversation. None if the change log cannot tell, or there are too many."""
    changes = changes_between(reader, key, after, seen, TOUCHED_MAX)
    if changes is None:
        return None
    messages: set[str] = set()
    has_other = False
    has_switched = False
    for change in changes:
        if change.removes and change.removed_events is None:
            return None
        if any(not entry.path for entry in change.adds):
            return None
        removed_events = change.removed_events or ()
        messages.update(removed_events)
        messages.update(entry.key for entry in change.adds if entry.path == MESSAGES)
        has_other |= len(change.removes) > len(removed_events)
        has_other |= any(entry.kind != Kind.LOG and entry.path != deleted_messages.MARKER for entry in change.adds)
        has_switched |= any(entry.path == branches.MARKER for entry in change.adds)
    return Touched(messages, has_other, has_switched) if len(messages) <= TOUCHED_MAX else None


class ConversationChanges:
    """Finds what has changed in a conversation after a cursor."""

    def __init__(self, service: DocumentService, scanner: Scanner) -> None:
        self._service = service
        self._scanner = scanner

    async def poll(
        self,
        key: DocumentKey,
        after: dict[str, int] | None,
        limit: int,
        wait_s: float,
        at_level: Callable[[Callable[[], Awaitable[Versioned[Delta]]]], Awaitable[ReadResult[Delta]]],
    ) -> ReadResult[Delta]:
        """Wait up to `wait_s` for a change beyond `after`. `at_level` runs each read at the request's consistency level."""
        service = self._service
        loop = asyncio.get_running_loop()
        end = loop.time() + wait_s
        if after is not None:
            after = folding.unfold(after, service.state.clock(key.partition, key.collection), service.living_ids)
        while True:
            with service.watching(key) as changed:
                served = await at_level(partial(self._since, key, after, limit))
                if not served.value.is_empty or loop.time() >= end:
                    clock = service.state.clock(key.partition, key.collection)
                    cursor = folding.fold(served.value.seen, clock, service.living_ids)
                    return served._replace(value=served.value._replace(seen=cursor))
                with suppress(TimeoutError):
                    await asyncio.wait_for(changed.wait(), end - loop.time())
                # Skipping the other documents' changes keeps the next read of the log short.
                state = changed.before or service.state
                after = merge(served.value.seen, state.clock(key.partition, key.collection).seen)

    async def difference(self, key: DocumentKey, after: dict[str, int], *, announced: bool = True) -> Versioned[Delta] | None:
        """What has changed beyond `after`. None if the change log cannot tell, or if another branch has been selected.

        Webhooks read without `announced`. They get all branches, but neither streaming replies nor messages that have only moved here.
        """
        service = self._service
        partition = key.partition

        def read_clocks(replica: Replica) -> tuple[dict[str, int], dict[str, int]]:
            return replica.clock(key.collection).seen, replica.version(key)

        seen, version = await service.on_replica(partition, read_clocks, need=Need(key, Selection()))
        if announced and service.has_lost(partition, after, seen):
            return None
        if descends(after, version):
            return Versioned(Delta(merge(after, seen)), version)
        (touched,) = await self._scanner.run([partition], partial(touched_between, key=key, after=after, seen=seen))
        if touched is None or (touched.has_switched and announced):
            return None
        view = partial(_delta, seen=merge(after, seen), messages=touched.messages, has_other=touched.has_other, announced=announced)
        return await service.inspect(key, view, Selection().add(MESSAGES, keys=touched.messages))

    async def _since(self, key: DocumentKey, after: dict[str, int] | None, limit: int) -> Versioned[Delta]:
        if after is not None and (difference := await self.difference(key, after)) is not None:
            return difference

        def restart(replica: Replica) -> Versioned[Delta]:
            return Versioned(_restart(replica, key, limit), replica.version(key))

        latest = Selection().add(MESSAGES, newest=limit + 1)
        return await self._service.on_replica(key.partition, restart, need=Need(key, latest))


def _delta(document: Document, seen: dict[str, int], messages: set[str], has_other: bool, announced: bool) -> Delta:
    found = {name: document.find_event(MESSAGES, name) for name in sorted(messages)}
    present = sorted(filter(None, found.values()), key=lambda entries: min(map(Entry.order, entries)))
    is_wanted = partial(branches.is_on, branches.selected_path(document)) if announced else conversation.is_news
    present = list(filter(is_wanted, present))
    deleted = tuple(name for name, entries in found.items() if not entries)
    rendered = tuple(map(conversation.render, present))
    metadata = conversation.metadata(document) if has_other else None
    return Delta(seen, messages=rendered, deleted=deleted, metadata=metadata)


def _restart(replica: Replica, key: DocumentKey, limit: int) -> Delta:
    latest = history.before(replica, key, None, limit + 1)
    more = len(latest) > limit
    messages = tuple(map(conversation.render, latest[1:] if more else latest))
    seen = replica.clock(key.collection).seen
    metadata = replica.inspect(key, conversation.metadata)
    return Delta(seen, reset=True, messages=messages, metadata=metadata, more=more)
