"""Remembers the *guests* of chats: authors who write under another name, and do not own the chat."""

from collections.abc import Collection
from typing import Final

from agent.documents.interface.service import Changed, DocumentService, State
from agent.documents.replica import ERASURES
from agent.roleplay.cells.names import name_in

GUESTS_MAX: Final = 50_000


class Guests:
    """Saves a guest's further messages a call to that author's home."""

    def __init__(self, service: DocumentService) -> None:
        self._chats: dict[str, set[str]] = {}
        """By author."""
        self._added = 0
        service.change_listeners.append(self._on_changes)

    def unknown(self, chat: str, authors: Collection[str]) -> bool:
        """Return whether any of the authors may own the chat. The storage thread calls this too."""
        others = (author for author in authors if author != name_in(chat))
        return any(chat not in self._chats.get(author, ()) for author in others)

    def add(self, chat: str, authors: Collection[str]) -> None:
        if self._added >= GUESTS_MAX:
            self._chats.clear()
            self._added = 0
        self._added += len(authors)
        for author in authors:
            self._chats.setdefault(author, set()).add(chat)

    def discard(self, chat: str, authors: Collection[str]) -> None:
        for author in authors:
            self._chats.get(author, set()).discard(chat)

    def _on_changes(self, changed: Changed | None, before: State) -> None:
        """Forget all guests after an erasure. That of an author, a prefix or a persona can leave a chat to one user."""
        if changed is None or any(key.collection == ERASURES for key in changed):
            self._chats.clear()
