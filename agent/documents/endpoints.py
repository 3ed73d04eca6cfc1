"""Every route of the document, persona and subject APIs. Routing and the OpenAPI description both read this table."""

from typing import Any, Final, NamedTuple

from agent.core.crdt.operations import DocumentUpdate
from agent.documents import responses as r
from agent.documents.api import FormatUpgrade
from agent.documents.indexes.planner import DocumentQuery
from agent.documents.personas import model

PARAMETERS: Final = {
    "level": "eventual, causal, bounded or strong",
    "fallback": "The weakest acceptable level",
    "max_staleness": "The bound of level bounded, such as 2s",
    "session": "The session token of the previous response",
    "after": "The cursor of the previous response",
    "wait": "How long to wait for changes or other replicas, at most 60s",
    "limit": "The maximum number of results (default: 100)",
    "id": "Selects one document, memory or message",
    "conflicts": "Only documents with unresolved conflicts",
    "prefix": "Only results whose ID starts with this",
    "ttl": "Delete the document after this long, such as 30m; none removes an earlier limit",
    "subject": "The user whose export and erasure include the written values",
    "before": "Only messages before the one with this ID or position",
    "alternative": "Delete only this alternative of the message",
    "user": "Selects one user",
    "conversation": "The conversation's ID",
}
_LEVEL: Final = "level fallback max_staleness session"
_DOCUMENT: Final = "documents/{collection}/{id}"


class Endpoint(NamedTuple):
    method: str
    path: str
    """Below `/v1/`."""
    handler: str
    summary: str
    response: type
    parameters: str = ""
    body: Any = None
    needs_data: bool = True
    required: tuple[str, ...] = ()
    """The parameters that the handler requires."""


def _document(method: str, handler: str, summary: str, parameters: str = "", body: Any = None) -> Endpoint:
    response = r.Document if method == "GET" else r.DocumentWritten
    return Endpoint(method, _DOCUMENT, f"documents.{handler}", summary, response, f"{_LEVEL} {parameters}", body)


def _persona(
    route: str, handler: str, summary: str, parameters: str = "", body: Any = None, response: type = r.DocumentWritten
) -> Endpoint:
    method, action = route.split()
    required = tuple(name for name in parameters.split() if name in ("conversation", "id"))
    return Endpoint(method, f"personas/{{name}}/{action}", handler, summary, response, f"{_LEVEL} {parameters}", body, required=required)


LISTING: Final = Endpoint(
    "GET",
    "documents/{collection}",
    "documents.get",
    "List or watch documents",
    r.DocumentPage,
    f"{_LEVEL} after wait limit id prefix conflicts",
)
"""Shares its route with reading one document."""
ENDPOINTS: Final = (
    Endpoint("GET", "documents", "documents.status", "Replication status", r.DocumentStatus, needs_data=False),
    Endpoint("POST", "documents", "documents.upgrade", "Upgrade the storage format", r.DocumentStatus, "", FormatUpgrade, needs_data=False),
    _document("GET", "get", "Read a document"),
    _document("POST", "update", "Update a document atomically", "ttl", DocumentUpdate),
    _document("PUT", "put", "Replace a document with a JSON object", "ttl subject", dict[str, Any]),
    _document("PATCH", "patch", "Apply a JSON merge patch", "ttl subject", dict[str, Any]),
    _document("DELETE", "delete", "Delete a document"),
    Endpoint("POST", "queries/{collection}", "queries.query", "Find documents by indexed fields", r.DocumentPage, _LEVEL, DocumentQuery),
    Endpoint("DELETE", "replicas/{id}", "documents.retire", "Stop waiting for a lost replica", r.ReplicaRetired, needs_data=False),
    Endpoint("GET", "subjects/{name}", "subjects.export", "Export a user's or persona's data", r.SubjectExport, "after wait"),
    Endpoint("DELETE", "subjects/{name}", "subjects.erase", "Erase a user's or persona's data everywhere", r.SubjectErasure, "wait"),
    Endpoint("GET", "subjects/{name}/erasure", "subjects.erasure_status", "Check an erasure", r.SubjectErasure, "wait"),
    _persona("POST memories", "personas.remember", "Store a memory", "", model.NewMemory),
    _persona("DELETE memories", "personas.forget", "Remove a memory", "id"),
    _persona("POST recall", "personas.recall", "Recall memories", "", model.RecallQuery, r.Memories),
    _persona("GET emotions", "personas.emotions", "Read emotions", response=r.Emotions),
    _persona("POST emotions", "personas.feel", "Change emotions", "", model.EmotionChange),
    _persona("GET relationships", "personas.relationships", "Read relationships", "user", response=r.Relationships),
    _persona("POST relationships", "personas.relate", "Change a relationship", "", model.RelationshipChange),
    _persona("GET messages", "conversations.history", "Read a conversation", "conversation limit before", response=r.Messages),
    _persona("POST messages", "conversations.add_message", "Add a message or an alternative", "", model.NewMessage),
    _persona(
        "PATCH messages", "conversations.edit_message", "Edit a message or select an alternative", "conversation id", model.MessageEdit
    ),
    _persona("DELETE messages", "conversations.delete_message", "Delete a message or an alternative", "conversation id alternative"),
    _persona(
        "GET changes", "conversations.changes", "Watch a conversation", "conversation after wait limit", response=r.ConversationChanges
    ),
    _persona(
        "GET conversations", "conversations.list_of_persona", "List conversations", "user prefix after limit", response=r.Conversations
    ),
    _persona("PUT conversations", "conversations.describe", "Set a conversation's metadata", "conversation", model.ConversationEdit),
    _persona("DELETE conversations", "conversations.delete", "Delete a conversation", "conversation"),
    Endpoint(
        "GET",
        "conversations",
        "conversations.list_of_user",
        "List a user's conversations",
        r.Conversations,
        f"{_LEVEL} user after limit",
        required=("user",),
    ),
)
