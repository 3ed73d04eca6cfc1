"""Blocking versions of `pilotfish.documents` and `pilotfish.personas`, which document each method."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from pilotfish import documents, personas
from pilotfish.documents import Erasure, Export, Level, Receipt, Snapshot
from pilotfish.personas import Memory, Message
from pilotfish.portal import Portal
from pilotfish.update import Update


class Document:
    def __init__(self, portal: Portal, wrapped: documents.Document) -> None:
        self.collection = wrapped.collection
        self.id = wrapped.id
        self._portal = portal
        self.asynchronous = wrapped

    def get(self) -> Snapshot | None:
        return self._portal.run(self.asynchronous.get())

    def update(
        self, update: Update, *, subject: str = "", ttl_s: float | None = None, if_match: str | None = None, if_absent: bool = False
    ) -> Receipt:
        return self._portal.run(self.asynchronous.update(update, subject=subject, ttl_s=ttl_s, if_match=if_match, if_absent=if_absent))

    def delete(self, *, if_match: str | None = None) -> Receipt:
        return self._portal.run(self.asynchronous.delete(if_match=if_match))

    def watch(self, *, after: str = "") -> Iterator[Snapshot]:
        return self._portal.iterate(self.asynchronous.watch(after=after))


class Documents:
    def __init__(self, portal: Portal, wrapped: documents.Documents) -> None:
        self._portal = portal
        self.asynchronous = wrapped

    @property
    def session(self) -> str:
        return self.asynchronous.session

    def resume(self, token: str) -> None:
        async def on_loop() -> None:
            self.asynchronous.resume(token)

        self._portal.run(on_loop())

    def new_session(self, token: str = "") -> "Documents":
        return Documents(self._portal, self.asynchronous.new_session(token))

    def document(
        self,
        collection: str,
        id: str,
        *,
        consistency: Level | None = None,
        max_staleness_s: float | None = None,
        fallback: Level | None = None,
    ) -> "Document":
        return Document(
            self._portal,
            self.asynchronous.document(collection, id, consistency=consistency, max_staleness_s=max_staleness_s, fallback=fallback),
        )

    def scan(self, collection: str, *, conflicts: bool = False, consistency: Level | None = None, prefix: str = "") -> Iterator[Snapshot]:
        return self._portal.iterate(self.asynchronous.scan(collection, conflicts=conflicts, consistency=consistency, prefix=prefix))

    def watch(self, collection: str, *, after: str = "", consistency: Level | None = None) -> Iterator[Snapshot]:
        return self._portal.iterate(self.asynchronous.watch(collection, after=after, consistency=consistency))

    def status(self) -> dict[str, Any]:
        return self._portal.run(self.asynchronous.status())

    def export(self, subject: str, *, wait_s: float = 10.0) -> Export:
        return self._portal.run(self.asynchronous.export(subject, wait_s=wait_s))

    def erase(self, subject: str, *, wait_s: float = 10.0) -> Erasure:
        return self._portal.run(self.asynchronous.erase(subject, wait_s=wait_s))

    def erasure(self, subject: str, *, wait_s: float = 0.0) -> Erasure:
        return self._portal.run(self.asynchronous.erasure(subject, wait_s=wait_s))

    def upgrade(self) -> dict[str, Any]:
        return self._portal.run(self.asynchronous.upgrade())

    def retire(self, replica: str) -> None:
        self._portal.run(self.asynchronous.retire(replica))


class Persona:
    def __init__(self, portal: Portal, wrapped: personas.Persona) -> None:
        self.name = wrapped.name
        self._portal = portal
        self.asynchronous = wrapped

    def remember(
        self,
        content: str,
        *,
        id: str | None = None,
        importance: float = 0.5,
        embedding: Iterable[float] | None = None,
        user: str | None = None,
    ) -> str:
        return self._portal.run(self.asynchronous.remember(content, id=id, importance=importance, embedding=embedding, user=user))

    def forget(self, id: str) -> None:
        self._portal.run(self.asynchronous.forget(id))

    def recall(self, limit: int = 10, *, embedding: Iterable[float] | None = None, user: str | None = None) -> list[Memory]:
        return self._portal.run(self.asynchronous.recall(limit, embedding=embedding, user=user))

    def feel(self, changes: Mapping[str, float]) -> None:
        self._portal.run(self.asynchronous.feel(changes))

    def emotions(self) -> dict[str, float]:
        return self._portal.run(self.asynchronous.emotions())

    def relate(self, user: str, changes: Mapping[str, float]) -> None:
        self._portal.run(self.asynchronous.relate(user, changes))

    def relationships(self, user: str = "") -> dict[str, dict[str, float]]:
        return self._portal.run(self.asynchronous.relationships(user))

    def add_message(
        self, conversation: str, author: str, content: str, *, id: str | None = None, reply_to: str | None = None, user: str | None = None
    ) -> str:
        return self._portal.run(self.asynchronous.add_message(conversation, author, content, id=id, reply_to=reply_to, user=user))

    def history(self, conversation: str, limit: int = 100, *, before: str = "") -> list[Message]:
        return self._portal.run(self.asynchronous.history(conversation, limit, before=before))

    def watch_history(self, conversation: str) -> Iterator[list[Message]]:
        return self._portal.iterate(self.asynchronous.watch_history(conversation))
