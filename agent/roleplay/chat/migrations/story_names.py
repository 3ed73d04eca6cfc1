"""Tells stories from chats that a backend has merely named `USER/story:…`, as before version 0.6.

A story's chat is marked when it begins. Version 0.6 left its marker empty, so an unmarked chat counts as
a story's if no earlier version has used the store, or if a turn has begun one of that story's chats.
Turns came with stories, and only they store a question and its reply in one change, with
consecutive stamps and IDs of their own making.
"""

import re
from collections import defaultdict
from enum import Enum, auto
from functools import partial
from itertools import pairwise
from typing import Final

from agent.core.clocks.hybrid import physical_ms
from agent.documents.crdt.partial import Selection
from agent.documents.interface.jobs import Need, Replica
from agent.documents.interface.service import Changed, DocumentService, State
from agent.documents.keys import DocumentKey
from agent.documents.stored_names import FlagPrefix
from agent.roleplay.chat.conversations import history
from agent.roleplay.chat.conversations.stored_message import merge_versions
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.ownership import has_story_mark
from agent.roleplay.chat.personas.stories import story_of

READ_MESSAGES: Final = 64
KNOWN_MAX: Final = 100_000
_TURNS_CHAT: Final = re.compile(r"/story:[^/]+/[0-9a-f]{16}$")
_TURNS_ID: Final = re.compile(r"[0-9a-f]{24}")


def _began_with_turn(key: DocumentKey, replica: Replica) -> bool:
    events = history.after(replica, key, history.START, READ_MESSAGES, all_branches=True)
    for question, reply in pairwise(events):
        first = merge_versions(reply).versions()[0]
        if _TURNS_ID.fullmatch(reply[0].key) and merge_versions(reply).reply_to:
            return reply[0].stamp == question[0].stamp + 1 or "client_notes" in first.metadata
        if "generated_by" in first.metadata:
            return False
    return all(_TURNS_ID.fullmatch(entries[0].key) for entries in events)  # a long transcript


def _began_with_stories(key: DocumentKey, replica: Replica) -> bool:
    """Tell whether version 0.6 or later had created this store before the chat began."""
    store = replica.store
    if store.flags.get(FlagPrefix.ARCHIVES_ERASURES) != "":
        return False
    first = history.after(replica, key, history.START, 1, all_branches=True)
    return all(physical_ms(entries[0].stamp) / 1000 >= store.created for entries in first)


class _Origin(Enum):
    MARKED = auto()
    TURN = auto()
    BACKEND = auto()


def _read_origin(key: DocumentKey, replica: Replica) -> _Origin:
    if has_story_mark(replica, key) or _began_with_stories(key, replica):
        return _Origin.MARKED
    return _Origin.TURN if _began_with_turn(key, replica) else _Origin.BACKEND


class StoryNames:
    """Remembers how chats with a story's name began, until they change."""

    def __init__(self, service: DocumentService) -> None:
        self._service = service
        self._origins: dict[DocumentKey, _Origin] = {}
        service.change_listeners.append(self._on_commit)

    def _on_commit(self, changed: Changed | None, before: State) -> None:
        if changed is None or len(self._origins) > KNOWN_MAX:
            self._origins.clear()
        elif self._origins:
            for key in changed:
                self._origins.pop(key, None)

    async def lookalikes(self, keys: list[DocumentKey]) -> set[DocumentKey]:
        """Return those of a user's chats that are named after a story which does not exist."""
        by_story = defaultdict(list)
        for key in keys:
            if story := story_of(ids.conversation_name(key)):
                by_story[story].append(key)
        found: set[DocumentKey] = set()
        for chats in by_story.values():
            if not any(_TURNS_CHAT.search(ids.conversation_name(key)) for key in chats):
                origins = {key: await self._origin(key) for key in chats}
                if _Origin.TURN not in origins.values():
                    found.update(key for key in chats if origins[key] is _Origin.BACKEND)
        return found

    async def _origin(self, key: DocumentKey) -> _Origin:
        if key not in self._origins:
            read = partial(_read_origin, key)
            self._origins[key] = await self._service.on_replica(key.partition, read, need=Need(key, Selection()))
        return self._origins[key]
