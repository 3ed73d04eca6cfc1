"""The indexes of an owner's conversations, which all its searches share."""

import asyncio
from typing import TYPE_CHECKING, Final

from agent.chat.embeddings.vector_cache import VectorCache
from agent.chat.indexes.persona_index import PersonaIndex
from agent.chat.personas.layout import ChatRequests
from agent.chat.personas.model import COLLECTION
from agent.chat.scoring.meaning import Meaning
from agent.chat.search.message_search import MessageSearch
from agent.chat.search.word_cache import WordCache
from agent.documents.interface.scans import Scanner
from agent.documents.interface.service import Changed, State

if TYPE_CHECKING:
    from agent.chat.embeddings.embedder import Embedder

SWEEP_INTERVAL_S: Final = 60.0


class Searches:
    def __init__(self, requests: ChatRequests, scanner: Scanner, embedder: "Embedder | None" = None) -> None:
        service = self._service = requests.service
        self._embedder = embedder
        self.vectors = VectorCache(service, scanner, requests.config.search_cache)
        self.messages = MessageSearch(service, scanner, self.vectors)
        self.words = WordCache(service, scanner, self.messages, requests.config.search_cache)
        service.change_listeners.append(self._forget_deleted)

    async def meaning_of(self, texts: list[str]) -> Meaning | None:
        return None if self._embedder is None else await self._embedder.meaning_of(texts)

    def _forget_deleted(self, changed: Changed | None, before: State) -> None:
        """Nothing of a deleted message stays in memory."""
        index = self._service.worker.engine.store.indexes.get(COLLECTION)
        while isinstance(index, PersonaIndex) and index.deleted_from:
            key = index.deleted_from.popleft()
            self.words.entries.drop_around(key)
            self.vectors.entries.drop_around(key)

    async def run(self) -> None:
        """Free the memory of idle users, until cancelled."""
        try:
            while True:
                await asyncio.sleep(SWEEP_INTERVAL_S)
                self.words.entries.drop_idle()
                self.vectors.entries.drop_idle()
        finally:
            for task in self.words.tasks | self.vectors.tasks:
                task.cancel()
