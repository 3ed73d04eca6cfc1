"""Builds the parts of chat that run on an agent that stores documents: the request handlers, and the background work."""

import asyncio
from typing import TYPE_CHECKING

from agent.documents.interface.changes import Broadcasts
from agent.documents.interface.routes import Requests
from agent.documents.interface.scans import Scanner
from agent.roleplay.chat.admission import Admission
from agent.roleplay.chat.characters.reach import Reaches
from agent.roleplay.chat.completions_config import CompletionsConfig
from agent.roleplay.chat.config import ChatConfig
from agent.roleplay.chat.handlers.conversations import ConversationApi
from agent.roleplay.chat.handlers.personas import PersonaApi
from agent.roleplay.chat.handlers.replies import ReplyApi
from agent.roleplay.chat.handlers.summaries import SummaryApi
from agent.roleplay.chat.handlers.user_chats import UserChatApi
from agent.roleplay.chat.memories.recall import Recall
from agent.roleplay.chat.memories.writes import Memories
from agent.roleplay.chat.migrations.gate import Migration
from agent.roleplay.chat.migrations.story_names import StoryNames
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.personas.relationships import Relationships
from agent.roleplay.chat.pipeline.moderation import Moderation
from agent.roleplay.chat.replies import token_batches
from agent.roleplay.chat.replies.live import Replies
from agent.roleplay.chat.replies.token_source import TokenSource
from agent.roleplay.chat.search.context_api import ContextApi
from agent.roleplay.chat.search.searches import Searches
from agent.roleplay.chat.turns.api import TurnApi
from agent.roleplay.chat.turns.calls import RouteCaller
from agent.roleplay.chat.usage.ledger import Ledger

if TYPE_CHECKING:
    from agent.roleplay.chat.embeddings.embedder import Embedder
    from agent.roleplay.chat.memories.qdrant import QdrantIndex


class ChatOwner:
    def __init__(
        self,
        config: ChatConfig,
        store: Requests,
        scanner: Scanner,
        broadcasts: Broadcasts,
        routes: RouteCaller,
        ledger: Ledger,
        embedder: Embedder | None,
        completions: CompletionsConfig,
        moderation: Moderation,
    ) -> None:
        service = store.service
        requests = ChatRequests(service, store.status, store.consistency, store.forwarder, config)
        migration = Migration(store, scanner)
        self.admission = Admission()
        is_overloaded = self.admission.is_overloaded
        searches = self.searches = Searches(requests, scanner, embedder, self.admission, moderation.queries)
        background_work = migration.run(), searches.messages.rebuild(is_overloaded), searches.run()
        self._tasks = list(map(asyncio.create_task, background_work))
        self._embedder = embedder
        if embedder is not None:
            from agent.roleplay.chat.embeddings.indexer import EmbeddingIndexer

            indexer = EmbeddingIndexer(service, scanner, embedder, searches.vectors, is_overloaded)
            store.status.contributors.append(indexer.add_status)
            self._tasks.append(asyncio.create_task(indexer.run()))
        qdrant = self._start_qdrant(requests) if config.has_qdrant_server else None
        recall = Recall(requests, scanner, qdrant, searches.meaning_of_unscreened)
        self._replies = Replies(service, broadcasts, searches.chats.newest)
        TokenSource(store.forwarder, self._replies)
        token_batches.serve_batches(store.forwarder, self._replies)
        conversations = ConversationApi(requests, scanner, self._replies, searches)
        reaches = Reaches(completions, routes)
        service.change_listeners.append(reaches.on_commit)
        context = ContextApi(requests, searches, recall, reaches.find, StoryNames(service).lookalikes)
        summaries = SummaryApi(requests, conversations)
        turns = TurnApi(requests, conversations, self._replies, context, summaries, self.admission, routes, reaches.find)
        self.handlers: dict[str, object] = {
            "personas": PersonaApi(requests, Memories(requests, scanner), recall, Relationships(requests, scanner)),
            "context": turns,
            "conversations": conversations,
            "replies": ReplyApi(requests, self._replies, ledger.charge),
            "turns": turns,
            "summaries": summaries,
            "chats": UserChatApi(requests, scanner, searches),
        }
        """The objects that `endpoints` names."""

    def _start_qdrant(self, requests: ChatRequests) -> QdrantIndex:
        from agent.roleplay.chat.migrations.qdrant import MigratingQdrantIndex

        index = MigratingQdrantIndex(requests.service, requests.config)
        requests.service.copies_are_current = index.has_followed
        self._tasks.append(asyncio.create_task(index.run()))
        return index

    async def stop(self) -> None:
        self._replies.stop()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._embedder is not None:
            await self._embedder.close()
