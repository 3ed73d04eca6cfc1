"""Builds the request handlers of an agent that stores documents. A client forwards its requests, and never imports them."""

from typing import TYPE_CHECKING

from agent.chat.api import PersonaApi
from agent.chat.conversations.api import ConversationApi
from agent.chat.conversations.user_chats import UserChatApi
from agent.chat.memories.recall import Recall
from agent.chat.memories.writes import Memories
from agent.chat.personas.layout import ChatRequests
from agent.chat.personas.relationships import Relationships
from agent.chat.replies.api import ReplyApi
from agent.chat.replies.live import Replies
from agent.chat.search.context_api import ContextApi
from agent.chat.search.message_search import MessageSearch
from agent.documents.api.documents import DocumentApi
from agent.documents.api.queries import QueryApi
from agent.documents.scanner import Scanner
from agent.documents.upkeep.periodic import Upkeep
from agent.events.resend import ResendApi

if TYPE_CHECKING:
    from agent.chat.memories.qdrant import QdrantIndex


def document_apis(requests: ChatRequests, scanner: Scanner, upkeep: Upkeep, index: "QdrantIndex | None") -> dict[str, object]:
    recall = Recall(requests, scanner, index)
    return {
        "documents": DocumentApi(requests, upkeep),
        "webhooks": ResendApi(requests, scanner),
        "queries": QueryApi(requests, scanner),
        "personas": PersonaApi(requests, Memories(requests, scanner), recall, Relationships(requests, scanner)),
        "context": ContextApi(requests, scanner, MessageSearch(requests.service, scanner), recall),
    }


def conversation_apis(requests: ChatRequests, scanner: Scanner, replies: Replies) -> dict[str, object]:
    return {
        "conversations": ConversationApi(requests, scanner, replies),
        "replies": ReplyApi(requests, replies),
        "chats": UserChatApi(requests, scanner),
    }
