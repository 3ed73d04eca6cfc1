"""Serves `POST /v1/personas/NAME/summary`, through which a writer extends a conversation's summary, one stretch of messages at a time."""

from functools import partial
from hashlib import blake2b
from typing import Final, NamedTuple

from msgspec.json import Decoder, encode
from msgspec.structs import asdict, replace

from agent.documents.crdt.editor import Editor
from agent.documents.crdt.entries import Entry
from agent.documents.crdt.partial import Selection
from agent.documents.interface.jobs import Need, Phase, Replica
from agent.documents.interface.routes import Response
from agent.documents.keys import DocumentKey
from agent.documents.stored_names import MarkerPath
from agent.roleplay.chat.conversations import conversation_model, history, lines
from agent.roleplay.chat.conversations.conversation_model import MESSAGES
from agent.roleplay.chat.conversations.stored_message import merge_versions
from agent.roleplay.chat.handlers.conversations import ConversationApi, conversation_key
from agent.roleplay.chat.handlers.writes import ConversationWrite
from agent.roleplay.chat.indexes import summary_rows
from agent.roleplay.chat.indexes.summary_rows import StoredSummary
from agent.roleplay.chat.personas import ids
from agent.roleplay.chat.personas.context_model import Line, Summary
from agent.roleplay.chat.personas.layout import ChatRequests
from agent.roleplay.chat.personas.model import COLLECTION
from agent.roleplay.chat.personas.routing import user_in
from agent.roleplay.chat.personas.summary_model import SummaryStep, SummaryWork
from agent.runtime.api.call import Call

MESSAGES_MAX: Final = 200
"""Of one stretch."""
_STEP: Final = Decoder(SummaryStep)


class _Stretch(NamedTuple):
    work: SummaryWork
    earlier: list[StoredSummary]
    result: StoredSummary
    """What to store, apart from the summary's text."""


def _mark(editor: Editor) -> None:
    if editor.document.exists and not summary_rows.is_marked(editor.document):
        editor.mark(MarkerPath.CHAT_SUMMARIZED, b"")


def _next_stretch(replica: Replica, key: DocumentKey, step: SummaryStep) -> _Stretch | None:
    """The messages that follow the latest summary. None if it reaches `step.before`."""
    end = replica.inspect(key, lambda document: document.find_event(MESSAGES, step.before))
    if not end:
        return None
    earlier = summary_rows.read(replica, key)
    latest = earlier[-1] if earlier else StoredSummary(Summary("", "", 0.0), -1, {})
    user = user_in(ids.conversation_name(key))
    sources = dict(latest.sources)
    found: list[Line] = []
    result = latest
    room = step.bytes
    for entries in history.after(replica, key, history.just_before(latest.stamp + 1), MESSAGES_MAX):
        stamp = min(entries, key=Entry.order).stamp
        message = merge_versions(entries)
        line = lines.line_of(message, user)
        size = 0 if line is None else len(line.text.encode())
        if stamp >= end[0].stamp or (found and size > room):
            break
        for origin, sequence, _ in (entry.id for entry in entries):
            sources[origin] = max(sequence, sources.get(origin, 0))
        if line is not None:
            found.append(replace(line, text=line.text[: step.bytes], extra=None))
            room -= size
            result = StoredSummary(Summary("", line.id, message.time), stamp, dict(sources))
    if not found:
        return None
    basis = blake2b(encode([latest, result, found]), digest_size=16).hexdigest()
    return _Stretch(SummaryWork(latest.summary.text, found, basis), earlier, result)


def _advance(replica: Replica, key: DocumentKey, step: SummaryStep) -> SummaryWork:
    """Store the step's text, unless its sources have changed since they were read, and return the next work."""
    stretch = _next_stretch(replica, key, step)
    if stretch is not None and step.text and stretch.work.basis == step.basis and replica.inspect(key, summary_rows.is_marked):
        replica.begin()
        summary_rows.add(replica, key, stretch.earlier, replace(stretch.result, summary=replace(stretch.result.summary, text=step.text)))
        stretch = _next_stretch(replica, key, step)
    return SummaryWork() if stretch is None else stretch.work


def _latest(replica: Replica, key: DocumentKey) -> Summary | None:
    stored = summary_rows.read(replica, key)
    return stored[-1].summary if stored else None


class SummaryApi:
    def __init__(self, requests: ChatRequests, conversations: ConversationApi) -> None:
        self._requests = requests
        self._service = requests.service
        self._conversations = conversations

    async def advance(self, call: Call) -> Response:
        step = call.read_body(_STEP)
        key = conversation_key(self._requests, call, step.conversation)
        document = await self._service.inspect(
            key, lambda document: (summary_rows.is_marked(document), conversation_model.message_count(document)), Selection()
        )
        is_marked, message_count = document.value
        if self._loses_rows_with_each_turn(key, message_count):
            return asdict(SummaryWork())
        if step.text and not is_marked and message_count:
            await self._conversations.commit(call, ConversationWrite(key, _mark, "", Selection()))
        need = Need(key, Selection().add(MESSAGES, keys=[step.before]))
        return asdict(await self._service.on_replica(key.partition, partial(_advance, key=key, step=step), Phase.WRITE, need))

    def _loses_rows_with_each_turn(self, key: DocumentKey, message_count: int) -> bool:
        """Retention removes sources, and an index of the application's own replaces all of a document's rows."""
        index = self._service.index_of(COLLECTION)
        return 0 < self._requests.config.messages_max <= message_count or (index is not None and index.covers(key.id))

    async def latest(self, key: DocumentKey) -> Summary | None:
        return await self._service.on_replica(key.partition, partial(_latest, key=key), fresh=True)
