"""Reads the messages that a search has chosen for a prompt."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from agent.chat.personas import ids
from agent.chat.search.context_model import Passage
from agent.chat.search.message_search import MessageSearch
from agent.chat.search.speech import passage_of
from agent.core.crdt.entries import EntryId
from agent.documents.keys import DocumentKey

if TYPE_CHECKING:
    from agent.chat.search.postings import Hit

QUOTE_BYTES_MAX: Final = 1000


def _take(candidates: "Iterator[tuple[Hit, int]]", room: int) -> "list[Hit]":
    hits = []
    while room > 0 and (candidate := next(candidates, None)):
        hit, size = candidate
        hits.append(hit)
        room -= min(size, QUOTE_BYTES_MAX)
    return hits


class PassageReader:
    """Serves one request, and reads each message once."""

    def __init__(self, search: MessageSearch) -> None:
        self._search = search
        self._passages: dict[tuple[DocumentKey, EntryId], Passage | None] = {}

    async def read(self, hits: "list[Hit]") -> list[Passage]:
        """Those that a prompt may quote, in the same order."""
        unread = [hit for hit in hits if (hit.key, hit.entry) not in self._passages]
        self._passages |= {(hit.key, hit.entry): None for hit in unread}
        for hit, versions in await self._search.read_shown(unread):
            self._passages[hit.key, hit.entry] = passage_of(ids.conversation_name(hit.key), versions)
        return [passage for hit in hits if (passage := self._passages[hit.key, hit.entry]) is not None]

    async def fill(self, candidates: "Iterator[tuple[Hit, int]]", budget_bytes: int) -> list[Passage]:
        """Reads on while repeated texts and abandoned branches leave much of the budget unused."""
        by_text: dict[str, Passage] = {}
        room = budget_bytes
        while room > budget_bytes // 8 and (hits := _take(candidates, room)):
            for passage in await self.read(hits):
                if passage.content not in by_text:
                    by_text[passage.content] = passage
                    room -= min(len(passage.content.encode()), QUOTE_BYTES_MAX)
        return list(by_text.values())
