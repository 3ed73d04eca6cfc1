"""Finds where a backend's turn belongs in its conversation, and stores it there.

A turn appends a question, answers a stored message, or replaces a reply. Unlike a chat client's transcript, the request says which.
"""

import time
from typing import NamedTuple

from msgspec.structs import replace

from agent.roleplay.chat.conversations import lines
from agent.roleplay.chat.conversations.stored_message import StoredMessage
from agent.roleplay.chat.personas.model import REQUESTED_BY, ImportedMessage, MessageImport, NewMessage
from agent.roleplay.chat.turns import writer
from agent.roleplay.chat.turns.calls import PersonaCalls
from agent.roleplay.chat.turns.model import OpenReply, TurnRequest
from agent.runtime.api.errors import NO, ApiError, bad


class Place(NamedTuple):
    earlier: list[StoredMessage]
    """The end of the selected branch before the question."""
    question: StoredMessage | None = None
    """The stored message that the reply follows."""
    replaced: StoredMessage | None = None
    """The reply that gets an alternative."""
    edited: StoredMessage | None = None
    """The stored question that the request's replaces."""
    is_opened: bool = False
    """An earlier attempt of this request has opened the reply."""


class Question:
    """One request's. Methods raise ApiError."""

    def __init__(self, calls: PersonaCalls, request: TurnRequest, conversation: str, history_bytes: int) -> None:
        self.id = calls.new_id("question")
        self._calls = calls
        self._request = request
        self._conversation = conversation
        self._history_bytes = history_bytes
        self._reply_id = request.id or calls.new_id("reply")

    @property
    def is_appended(self) -> bool:
        """Whether the turn can be stored without reading its conversation."""
        return self._request.question is not None and not self._request.regenerate

    async def find_place(self) -> Place:
        request = self._request
        if isinstance(request.regenerate, str):
            return await self._replacing(await self._message("regenerate", request.regenerate))
        if request.reply_to:
            return Place(await self._latest(request.reply_to), await self._message("reply_to", request.reply_to))
        if self.is_appended and not (self._history_bytes and request.conversation):
            return Place([])
        stored = await self._latest()
        latest = writer.before(stored, {self.id, self._reply_id})
        if self.is_appended:
            return Place(latest)
        place = self._regenerating(latest) if request.regenerate else _after(latest)
        return place._replace(is_opened=any(one.version(self._reply_id) for one in stored) and not request.id)

    async def _latest(self, before: str = "") -> list[StoredMessage]:
        return await self._calls.latest(self._conversation, self._history_bytes, before)

    async def _message(self, field: str, message_id: str) -> StoredMessage:
        message = await self._calls.message(self._conversation, message_id)
        if message is None:
            raise ApiError(404, "message_not_found", f"{field}: message {message_id} is not in this conversation", NO)
        return message

    def _is_users(self, message: StoredMessage) -> bool:
        return lines.role_of(message, self._request.user) == lines.USER

    def _is_speakers(self, message: StoredMessage) -> bool:
        request = self._request
        if request.shared or request.speaker:
            return message.author == (request.speaker or self._calls.persona)
        return not self._is_users(message)

    async def _replacing(self, reply: StoredMessage) -> Place:
        if not self._is_speakers(reply):
            raise bad("regenerate", reply.id, "a reply of the persona that speaks")
        question = await self._calls.message(self._conversation, reply.reply_to) if reply.reply_to else None
        earlier = await self._latest((question or reply).id)
        place = _after(earlier) if question is None else Place(earlier, question)
        return place._replace(replaced=reply, is_opened=reply.version(self._reply_id) is not None and not self._request.id)

    def _regenerating(self, latest: list[StoredMessage]) -> Place:
        """The last reply, or with a question, the exchange that the user's last message began. That may have no reply yet."""
        text = self._request.question
        if text is None:
            has_reply = bool(latest) and self._is_speakers(latest[-1])
            return _after(latest[:-1])._replace(replaced=latest[-1]) if has_reply else _after(latest)
        place = next((place for place in reversed(range(len(latest))) if self._is_users(latest[place])), None)
        if place is None:
            return Place(latest)
        earlier, question, later = latest[:place], latest[place], latest[place + 1 :]
        if question.content != text:
            return Place(earlier, edited=question)
        return Place(earlier, question, replaced=later[0] if later else None)

    async def store(self, place: Place) -> OpenReply:
        request = self._request
        reply = self._reply_at(place)
        opened = writer.opened(reply)
        if request.shared and place.replaced is not None:
            reply = replace(reply, metadata={**opened.metadata, REQUESTED_BY: request.user})
        if request.question is not None and place.question is None:
            await self._store_both(request.question, reply, place.edited)
        elif not place.is_opened:
            await self._calls.add_reply(reply)
        return opened

    def _reply_at(self, place: Place) -> NewMessage:
        """A branch in a shared conversation would hide the other users' messages."""
        request = self._request
        reply = writer.new_reply(self._calls, request, self._conversation, request.metadata)
        reply = replace(reply, id=self._reply_id, author=request.speaker or reply.author)
        if request.character:
            reply = replace(reply, author_name=request.character)
        if place.replaced is not None:
            return replace(reply, author=place.replaced.author, alternative_to=place.replaced.id, branch=not request.shared)
        if place.question is not None:
            return replace(reply, reply_to=place.question.id, reply_to_version=None if request.shared else place.question.selected_id)
        return reply

    async def _store_both(self, text: str, reply: NewMessage, edited: StoredMessage | None) -> None:
        request = self._request
        message = ImportedMessage(self.id, request.user, time.time(), text, author_name=request.name or None)
        reply = replace(reply, reply_to=self.id)
        if edited is not None:
            message = replace(message, author=edited.author, alternative_to=edited.id, branch=True)
            reply = replace(reply, reply_to=edited.id, reply_to_version=self.id)
        title = None if request.conversation else writer.title_of(text)
        await self._calls.add_turn(MessageImport([message], request.user, title), reply)


def _after(latest: list[StoredMessage]) -> Place:
    return Place(latest[:-1], latest[-1] if latest else None)
