"""Builds the request handlers of an agent that stores documents. A client forwards its requests, and never imports them."""

from typing import TYPE_CHECKING

from agent.documents.api import DocumentApi
from agent.documents.indexes.api import QueryApi
from agent.documents.personas.api import PersonaApi
from agent.documents.personas.conversation_api import ConversationApi
from agent.documents.personas.layout import ChatRequests
from agent.documents.personas.memories import Memories
from agent.documents.personas.recall import Recall
from agent.documents.personas.relationships import Relationships
from agent.documents.personas.replies import Replies
from agent.documents.personas.reply_api import ReplyApi
from agent.documents.personas.user_chats import UserChatApi
from agent.documents.scanner import Scanner
from agent.documents.subjects import SubjectApi
from agent.documents.upkeep import Upkeep

if TYPE_CHECKING:
    from agent.documents.personas.qdrant import QdrantIndex


def document_apis(requests: ChatRequests, scanner: Scanner, upkeep: Upkeep, index: "QdrantIndex | None") -> dict[str, object]:
    return {
        "documents": DocumentApi(requests, upkeep),
        "queries": QueryApi(requests, scanner),
        "personas": PersonaApi(requests, Memories(requests, scanner), Recall(requests, scanner, index), Relationships(requests, scanner)),
        "subjects": SubjectApi(requests),
    }


def conversation_apis(requests: ChatRequests, scanner: Scanner, replies: Replies) -> dict[str, object]:
    return {
        "conversations": ConversationApi(requests, scanner, replies),
        "replies": ReplyApi(requests, replies),
        "chats": UserChatApi(requests, scanner),
    }
