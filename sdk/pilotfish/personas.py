"""An AI persona's replicated state: `sidecar.persona(name)`."""

from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Final

from pilotfish.documents import Documents, Level, level_options
from pilotfish.transport import segment

COLLECTION: Final = "personas"


@dataclass(frozen=True, slots=True)
class Memory:
    id: str
    content: str
    importance: float
    time: float
    user: str | None
    score: float
    """Combined importance and recency, or cosine similarity if recalled by embedding."""


@dataclass(frozen=True, slots=True)
class Message:
    id: str
    author: str
    content: str
    reply_to: str | None
    time: float


def _messages(items: Iterable[Mapping[str, Any]]) -> list[Message]:
    return [Message(item["id"], item["author"], item["content"], item["reply_to"], item["time"]) for item in items]


def _floats(embedding: Iterable[float] | None) -> list[float] | None:
    return None if embedding is None else [float(number) for number in embedding]  # also accepts NumPy arrays


class Persona:
    def __init__(self, documents: Documents, name: str, consistency: Level | None = None) -> None:
        self.name = name
        self._documents = documents
        self._consistency = consistency

    async def _request(self, method: str, action: str, body: Any = None, **query: str) -> dict[str, Any]:
        path = f"/v1/personas/{segment(self.name)}/{action}"
        return await self._documents.request(method, path, {**query, **level_options(self._consistency)}, body, collection=COLLECTION)

    async def remember(
        self,
        content: str,
        *,
        id: str | None = None,
        importance: float = 0.5,
        embedding: Iterable[float] | None = None,
        user: str | None = None,
    ) -> str:
        """Store or replace a memory, and return its ID. `importance` is 0 to 1. Erasing `user` removes the memory."""
        body = {"content": content, "id": id, "importance": importance, "embedding": _floats(embedding), "user": user}
        return str((await self._request("POST", "memories", body))["id"])

    async def forget(self, id: str) -> None:
        await self._request("DELETE", "memories", id=id)

    async def recall(self, limit: int = 10, *, embedding: Iterable[float] | None = None, user: str | None = None) -> list[Memory]:
        """The best memories by importance and recency, or the most similar to `embedding`. `user` selects those about one user."""
        items = (await self._request("POST", "recall", {"limit": limit, "embedding": _floats(embedding), "user": user}))["memories"]
        return [Memory(item["id"], item["content"], item["importance"], item["time"], item["user"], item["score"]) for item in items]

    async def feel(self, changes: Mapping[str, float]) -> None:
        """Add to emotions, which start at 0 and stay between -1 and 1. Concurrent changes add up."""
        await self._request("POST", "emotions", {"changes": dict(changes)})

    async def emotions(self) -> dict[str, float]:
        return dict((await self._request("GET", "emotions"))["emotions"])

    async def relate(self, user: str, changes: Mapping[str, float]) -> None:
        """Add to aspects of the relationship with a user, such as trust. They merge like emotions."""
        await self._request("POST", "relationships", {"user": user, "changes": dict(changes)})

    async def relationships(self, user: str = "") -> dict[str, dict[str, float]]:
        """Aspects by user, for all users or one."""
        return dict((await self._request("GET", "relationships", user=user))["relationships"])

    async def add_message(
        self, conversation: str, author: str, content: str, *, id: str | None = None, reply_to: str | None = None, user: str | None = None
    ) -> str:
        """Append a message, and return its ID. Raises Conflict if `reply_to` does not reach this region in time.

        An existing `id` replaces that message's content. Erasing `user`, by default the author, removes the message.
        """
        body = {"conversation": conversation, "author": author, "content": content, "id": id, "reply_to": reply_to, "user": user}
        return str((await self._request("POST", "messages", body))["id"])

    async def history(self, conversation: str, limit: int = 100, *, before: str = "") -> list[Message]:
        """The latest messages, or those before the one with the ID `before`, oldest first. A reply never precedes its cause."""
        return _messages((await self._request("GET", "messages", conversation=conversation, limit=str(limit), before=before))["messages"])

    async def watch_history(self, conversation: str) -> AsyncIterator[list[Message]]:
        """The whole conversation, each time it changes. Messages from other regions may be inserted before the end."""
        document = self._documents.document(COLLECTION, f"{self.name}/conversations/{conversation}", consistency=self._consistency)
        async for snapshot in document.watch():
            yield _messages((snapshot.value or {}).get("messages", ()))
