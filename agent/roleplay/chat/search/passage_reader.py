"""Reads the messages that a search has chosen for a prompt, and shortens long ones to the part that the query is about."""

import asyncio
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from agent.documents.crdt.entries import EntryId
from agent.documents.keys import DocumentKey
from agent.roleplay.chat.indexes.packed_chat import UnpackedBlocks
from agent.roleplay.chat.indexes.speech import passage_of
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.context_model import Fact, Passage
from agent.roleplay.chat.scoring.topics import Topic
from agent.roleplay.chat.search.message_search import MessageSearch
from agent.roleplay.chat.words import plain_words

if TYPE_CHECKING:
    from agent.roleplay.chat.search.postings import Hit

QUOTE_BYTES_MAX: Final = 1000
SEARCHED_LENGTH_MAX: Final = 65_536
_SENTENCE: Final = re.compile(r"[^.!?\n。]{1,200}\w{0,20}[.!?\n。]*")


def _take(candidates: Iterator[tuple[Hit, int]], room: int) -> list[Hit]:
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
        self._unpacked: UnpackedBlocks = {}
        self._passages: dict[tuple[DocumentKey, EntryId], Passage | None] = {}

    async def read(self, hits: list[Hit]) -> list[Passage]:
        """Those that a prompt may quote, in the same order."""
        unread = [hit for hit in hits if (hit.key, hit.entry) not in self._passages]
        self._passages |= {(hit.key, hit.entry): None for hit in unread}
        for hit, shown in await self._search.read_shown(unread, self._unpacked):
            conversation = ids.conversation_name(hit.key)
            self._passages[hit.key, hit.entry] = passage_of(conversation, shown.versions, on_other_branch=shown.on_other_branch)
        return [passage for hit in hits if (passage := self._passages[hit.key, hit.entry]) is not None]

    async def fill(self, candidates: Iterator[tuple[Hit, int]], budget_bytes: int) -> list[Passage]:
        """Reads on while repeated texts and abandoned branches leave much of the budget unused."""
        by_text: dict[str, Passage] = {}
        room = budget_bytes
        while room > budget_bytes // 8 and (hits := _take(candidates, room)):
            for passage in await self.read(hits):
                if passage.content not in by_text:
                    by_text[passage.content] = passage
                    room -= min(len(passage.content.encode()), QUOTE_BYTES_MAX)
        return list(by_text.values())


async def shortened[Quoted: (Fact, Passage)](quotes: list[Quoted], topics: list[Topic], budget_bytes: int) -> list[Quoted]:
    """As many as fill the budget."""
    bytes_max = min(QUOTE_BYTES_MAX, budget_bytes // 2)
    if any(len(quote.content) > bytes_max for quote in quotes):
        return await asyncio.to_thread(_excerpts, quotes, topics, bytes_max, budget_bytes)
    return _excerpts(quotes, topics, bytes_max, budget_bytes)


def _excerpts[Quoted: (Fact, Passage)](quotes: list[Quoted], topics: list[Topic], bytes_max: int, room: int) -> list[Quoted]:
    kept = []
    for quote in quotes:
        if room > 0:
            is_short = len(quote.content.encode()) <= bytes_max
            kept.append(quote if is_short else replace(quote, content=_excerpt(quote.content, topics, bytes_max)))
            room -= len(kept[-1].content.encode())
    return kept


def _excerpt(text: str, topics: list[Topic], bytes_max: int) -> str:
    """It starts at the sentence with most words of the first topic, then of the next, or a little earlier."""
    wanted = [{word.root for word in topic.words} for topic in topics]

    def matches(sentence: re.Match[str]) -> list[int]:
        roots = {word.root for word in plain_words(sentence[0])}
        return [len(roots & one) for one in wanted]

    sentences = list(_SENTENCE.finditer(text, 0, SEARCHED_LENGTH_MAX))
    best = max(sentences, key=matches).start() if sentences else 0
    start = next((one.start() for one in sentences if one.start() >= best - bytes_max // 8), 0)
    kept = text[start : start + bytes_max].encode()[:bytes_max].decode(errors="ignore")
    return ("…" if start else "") + kept.strip() + ("…" if start + len(kept) < len(text) else "")
