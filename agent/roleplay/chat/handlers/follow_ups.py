"""Starts the work that a change to a conversation has left for later, because it takes many jobs of the storage thread."""

from contextlib import suppress
from functools import partial

from agent.documents.crdt.entries import EntryId
from agent.documents.crdt.partial import Selection
from agent.documents.interface.jobs import Need, Phase
from agent.documents.interface.service import Changed, DocumentService, NotOwnerError, State
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.conversations import recency
from agent.roleplay.chat.conversations.pruning import Pruner
from agent.roleplay.chat.indexes import message_index
from agent.roleplay.chat.indexes.persona_index import PersonaIndex
from agent.roleplay.chat.personas.model import COLLECTION
from agent.runtime.api.errors import ApiError
from agent.runtime.task_set import TaskSet


class FollowUps:
    """Runs the work that `PersonaIndex` has queued during a commit."""

    def __init__(self, service: DocumentService, pruner: Pruner) -> None:
        self._service = service
        self._pruner = pruner
        self._tasks = TaskSet()
        self._ranking: set[DocumentKey] = set()
        self._checking: set[DocumentKey] = set()
        self._unchecked: set[DocumentKey] = set()

    def on_commit(self, changed: Changed | None, before: State) -> None:
        index = self._service.index_of(COLLECTION)
        if not isinstance(index, PersonaIndex):
            return
        while index.awaiting_rank:
            key = index.awaiting_rank.popleft()
            if key not in self._ranking:
                self._ranking.add(key)
                self._tasks.start(self._rank(key))
        while index.awaiting_check:
            key = index.awaiting_check.popleft()
            self._unchecked.add(key)
            if key not in self._checking:
                self._checking.add(key)
                self._tasks.start(self._check_index(key))
        while index.deleted_elsewhere:
            self._tasks.start(self._pruner.prune_concurrent(*index.deleted_elsewhere.popleft()))

    async def _check_index(self, key: DocumentKey) -> None:
        """If it fails, the next search does the same."""
        while key in self._unchecked:
            self._unchecked.remove(key)
            after: EntryId | None = ("", 0, 0)
            with suppress(ApiError, NotOwnerError):
                while after is not None:
                    check = partial(message_index.check_next, key=key, after=after)
                    after = await self._service.on_replica(key.partition, check, Phase.WRITE)
        self._checking.remove(key)

    async def _rank(self, key: DocumentKey) -> None:
        """If it fails, the conversation keeps the rank of its last change."""
        with suppress(ApiError, NotOwnerError):
            try:
                await self._service.on_replica(key.partition, partial(recency.rank, key=key), Phase.WRITE, Need(key, Selection()))
            finally:
                self._ranking.discard(key)
