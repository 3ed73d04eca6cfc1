"""Builds the request handlers of an agent that stores documents. A client forwards its requests, and never imports them."""

from typing import TYPE_CHECKING

from agent.chat.api import PersonaApi
from agent.chat.context_api import ContextApi
from agent.chat.conversation_api import ConversationApi
from agent.chat.layout import ChatRequests
from agent.chat.memories import Memories
from agent.chat.message_search import MessageSearch
from agent.chat.recall import Recall
from agent.chat.relationships import Relationships
from agent.chat.replies import Replies
from agent.chat.reply_api import ReplyApi
from agent.chat.user_chats import UserChatApi
from agent.documents.api.documents import DocumentApi
from agent.documents.engine.upkeep import Upkeep
from agent.documents.indexes.api import QueryApi
from agent.documents.scanner import Scanner
from agent.events.resend import ResendApi

if TYPE_CHECKING:
    from agent.chat.qdrant import QdrantIndex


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
