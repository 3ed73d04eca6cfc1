"""Keeps a message that the provider has refused out of all later prompts.

The message is stored before the model is called, so it is removed again. A chat client may still resend it, to any agent, as a message
without a reply. The user's record of refusals recognizes it then. Only such a request and a refusal read that record.
"""

from contextlib import suppress
from itertools import takewhile
from typing import Final

from msgspec import MsgspecError, Struct

from agent.documents.stored_names import REFUSED_MESSAGES
from agent.roleplay.chat.conversations.lines import ASSISTANT, TOOL, USER
from agent.roleplay.chat.conversations.payloads import checksum_as_text, text_of
from agent.roleplay.chat.personas.model import ConversationEdit, Payload
from agent.roleplay.chat.scoring.fingerprints import fingerprint
from agent.roleplay.chat.turns.calls import PersonaCalls
from agent.runtime.api.errors import ApiError

KEPT_MAX: Final = 200
TAIL_MESSAGES: Final = 16
"""Other requests may have added to the chat meanwhile."""


class _Record(Struct):
    fingerprints: list[int] = []
    blames_recall: bool = False
    """A refused message has passed without the recalled text."""


def _fingerprint(message: Payload) -> int:
    return fingerprint(text_of(message) + checksum_as_text(message))


def _newest(messages: list[Payload]) -> list[Payload]:
    """The user's messages since the last reply."""
    unanswered = takewhile(lambda message: message["role"] not in (ASSISTANT, TOOL), reversed(messages))
    return [message for message in unanswered if message["role"] == USER]


def _passed_over(messages: list[Payload]) -> list[int]:
    """The places of the user's messages that another of theirs follows instead of a reply."""
    places = []
    previous = -1
    for place, message in enumerate(messages):
        role = message["role"]
        if role == USER:
            if previous >= 0:
                places.append(previous)
            previous = place
        elif role == ASSISTANT:
            previous = -1
    return places


class Refusals:
    """One request's view of its user's record. A storage failure never fails the request."""

    def __init__(self, calls: PersonaCalls, user: str) -> None:
        self._calls = calls
        self._user = user
        self._name = f"{REFUSED_MESSAGES}/{user}/{calls.persona}"

    async def _read(self) -> _Record:
        with suppress(ApiError, MsgspecError):
            return await self._calls.document(_Record, self._name) or _Record()
        return _Record()

    async def without_refused(self, messages: list[Payload]) -> list[Payload]:
        """Return the same list if it has none."""
        places = _passed_over(messages)
        known = set((await self._read()).fingerprints) if places else set()
        refused = {place for place in places if _fingerprint(messages[place]) in known} if known else set()
        return [message for place, message in enumerate(messages) if place not in refused] if refused else messages

    async def may_blame_recall(self, messages: list[Payload]) -> bool:
        """Whether to repeat a refused call without the recalled text. That needs evidence, or the user's own second attempt."""
        record = await self._read()
        return record.blames_recall or any(_fingerprint(message) in record.fingerprints for message in _newest(messages)[:1])

    async def blame_recall(self) -> None:
        record = await self._read()
        if not record.blames_recall:
            with suppress(ApiError):
                await self._calls.put_document(self._name, _Record(record.fingerprints, blames_recall=True))

    async def withdraw(self, conversation: str, messages: list[Payload]) -> None:
        """Remove the request's unanswered messages from the chat, after its empty reply has gone, and record them."""
        newest = _newest(messages)
        if not newest:
            with suppress(ApiError):
                await self._remove_results(conversation, messages)
            return
        with suppress(ApiError):
            await self._remove(conversation, list(map(text_of, newest)))
        earlier = (await self._read()).fingerprints
        fingerprints = list(dict.fromkeys([*earlier, *map(_fingerprint, newest)]))
        with suppress(ApiError):
            await self._calls.put_document(self._name, _Record(fingerprints[-KEPT_MAX:]))

    async def _remove_results(self, conversation: str, messages: list[Payload]) -> None:
        """Later prompts then leave out the tools' calls too."""
        call_ids = [message.get("tool_call_id") for message in takewhile(lambda message: message["role"] == TOOL, reversed(messages))]
        for message in reversed(await self._calls.history(conversation, len(call_ids)) if call_ids else []):
            if not message.payload or message.payload.get("tool_call_id", "") not in call_ids:
                return
            await self._calls.call("conversations.pop_message", conversation=conversation, id=message.id)

    async def _remove(self, conversation: str, texts: list[str]) -> None:
        """Popping leaves no trace, which would keep the user's next attempt from being stored."""
        tail = await self._calls.history(conversation, TAIL_MESSAGES)
        answered = {message.reply_to for message in tail if message.author != self._user}
        for message in reversed(tail.copy()):
            is_last = message is tail[-1]
            if message.author != self._user or message.content not in texts or (message.id in answered and not is_last):
                continue
            texts.remove(message.content)
            if is_last and len(message.versions()) == 1:
                await self._calls.call("conversations.pop_message", conversation=conversation, id=message.id)
                tail.pop()
                if not tail:
                    await self._calls.patch_metadata(conversation, ConversationEdit({"title": None}))
            else:
                await self._calls.delete_version(conversation, message.id, message.selected_id, or_message=True)
