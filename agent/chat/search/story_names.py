"""Tells stories from chats that a backend has merely named `USER/story:…`, as before version 0.6.

A story exists once a turn has begun one of its chats. Turns came with stories, and only they store
a question and its reply in one change, with consecutive stamps and IDs of their own making.
"""

import re
from collections import defaultdict
from functools import partial
from itertools import pairwise
from typing import Final

from agent.chat.conversations import history
from agent.chat.conversations.stored_message import merge_versions
from agent.chat.personas import ids
from agent.chat.personas.stories import story_of
from agent.core.crdt.partial import Selection
from agent.documents.interface.jobs import Need, Replica
from agent.documents.interface.service import Changed, DocumentService, State
from agent.documents.keys import DocumentKey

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


class StoryNames:
    """Remembers how chats with a story's name began, until they change."""

    def __init__(self, service: DocumentService) -> None:
        self._service = service
        self._is_turns: dict[DocumentKey, bool] = {}
        service.change_listeners.append(self._on_commit)

    def _on_commit(self, changed: Changed | None, before: State) -> None:
        if changed is None or len(self._is_turns) > KNOWN_MAX:
            self._is_turns.clear()
        elif self._is_turns:
            for key in changed:
                self._is_turns.pop(key, None)

    async def lookalikes(self, keys: list[DocumentKey]) -> set[DocumentKey]:
        """Return those of a user's chats that are named after a story which does not exist."""
        by_story = defaultdict(list)
        for key in keys:
            if story := story_of(ids.conversation_name(key)):
                by_story[story].append(key)
        return {key for chats in by_story.values() if not await self._is_story(chats) for key in chats}

    async def _is_story(self, chats: list[DocumentKey]) -> bool:
        if any(_TURNS_CHAT.search(ids.conversation_name(key)) for key in chats):
            return True
        for key in chats:
            if key not in self._is_turns:
                read = partial(_began_with_turn, key)
                self._is_turns[key] = await self._service.on_replica(key.partition, read, need=Need(key, Selection()))
            if self._is_turns[key]:
                return True
        return False
