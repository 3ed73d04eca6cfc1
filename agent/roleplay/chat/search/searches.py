"""The indexes of an owner's conversations, which all its searches share."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

from agent.core.table_budget import PRESSURE_SHARE
from agent.documents.interface.scans import Scanner
from agent.documents.search.meaning import Meaning
from agent.roleplay.chat.admission import Admission
from agent.roleplay.chat.embeddings.vector_cache import VectorCache
from agent.roleplay.chat.indexes.message_cache import MessageCache
from agent.roleplay.chat.indexes.scope_cache import ScopeCache
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.search.message_search import MessageSearch
from agent.roleplay.chat.search.word_cache import WordCache

if TYPE_CHECKING:
    from agent.roleplay.chat.embeddings.embedder import Embedder

SWEEP_INTERVAL_S: Final = 60.0
USER_MESSAGES_SHARE: Final = 1 / 16
"""Of the cache: the most that one user's messages take."""
type QueryScreen = Callable[[list[str]], Awaitable[list[str] | None]]
"""Returns the queries as the plugins have masked them, or None unless they allow all."""


class Searches:
    def __init__(
        self,
        requests: ChatRequests,
        scanner: Scanner,
        embedder: Embedder | None = None,
        admission: Admission | None = None,
        screen: QueryScreen | None = None,
    ) -> None:
        capacity = requests.config.search_cache
        self._embedder = embedder
        self._screen = screen
        self.cache = ScopeCache(requests.service, scanner, capacity if embedder is None else 2 * capacity)
        self._bytes_max = self.cache.scopes.capacity
        self.vectors = VectorCache(self.cache, capacity)
        self.chats = MessageCache(self.cache, int(capacity * USER_MESSAGES_SHARE))
        self.messages = MessageSearch(requests.service, scanner, self.vectors, self.chats)
        self.words = WordCache(self.cache, self.messages, capacity, admission or Admission())

    def follow_pressure(self, is_high: bool) -> None:
        """The cache gives way as the agent's tables do."""
        self.cache.scopes.limit_to(int(self._bytes_max * PRESSURE_SHARE) if is_high else self._bytes_max)

    async def meaning_of(self, texts: list[str]) -> Meaning | None:
        return None if self._embedder is None else await self._embedder.meaning_of(texts)

    async def meaning_of_unscreened(self, texts: list[str]) -> Meaning | None:
        """A query that the plugins refuse never reaches the embedding server, and matches by its words alone."""
        if self._embedder is None or self._screen is None:
            return await self.meaning_of(texts)
        screened = await self._screen(texts)
        return None if screened is None else await self.meaning_of(screened)

    async def run(self) -> None:
        """Free the memory of idle users, until cancelled."""
        try:
            while True:
                await asyncio.sleep(SWEEP_INTERVAL_S)
                self.cache.scopes.drop_idle()
        finally:
            self.cache.tasks.cancel()
