"""Changes a stored chat until its selected branch ends like the client's transcript."""

import time
from hashlib import blake2b
from typing import Any, Final, NamedTuple

from msgspec.json import encode

from agent.chat.completions.alignment import Alignment, KeptMessage, Pair
from agent.chat.completions.transcript import ASSISTANT, USER, SentMessage
from agent.chat.conversations.conversation_model import ALTERNATIVES_MAX
from agent.chat.conversations.payloads import PAYLOAD_BYTES_MAX
from pilotfish.conversations import Message
from pilotfish.errors import Conflict
from pilotfish.personas import Persona

CHANGES_MAX: Final = 32
"""Per request. The next one goes on."""
TITLE_LENGTH: Final = 60


class ReplyPlace(NamedTuple):
    reply_to: str | None = None
    reply_to_version: str | None = None
    alternative_to: Message | None = None


def storable_payload(payload: dict[str, Any], text: str) -> dict[str, Any] | None:
    """None if the text says it all. Of a payload that is too large, such as with a photo, only the role and IDs stay."""
    if payload["role"] in (USER, ASSISTANT) and payload == {"role": payload["role"], "content": text}:
        return None
    if len(encode(payload)) <= PAYLOAD_BYTES_MAX:
        return payload
    kept = {name: value for name, value in payload.items() if name in ("role", "tool_call_id", "tool_calls")}
    return {**kept, "truncated": True}


def _can_change(kept: KeptMessage) -> bool:
    return len(kept.message.alternatives) < ALTERNATIVES_MAX


def _derived_id(*origin: object) -> str:
    """Concurrent copies of a request derive the same IDs, so they store each message once."""
    return blake2b(encode(origin), digest_size=12).hexdigest()


def _state_of(message: Message) -> object:
    return message.id, message.version, message.edited_at


class ChatWriter:
    """One request's view of a conversation. `depth` is the number of stored messages to compare. Methods raise SidecarError."""

    def __init__(self, persona: Persona, user: str, conversation: str, transcript: list[SentMessage], depth: int) -> None:
        self.persona = persona
        self.user = user
        self.conversation = conversation
        self.alignment = Alignment(transcript, [], is_whole=True)
        self._depth = depth

    async def read(self) -> None:
        messages = await self.persona.history(self.conversation, self._depth)
        history = [KeptMessage(message, self.user) for message in messages]
        self.alignment = Alignment(self.alignment.transcript, history, is_whole=len(history) < self._depth)

    async def store_transcript(self) -> ReplyPlace:
        for _ in range(CHANGES_MAX):
            changes = [pair for pair in self.alignment.changes() if _can_change(self.alignment.history[pair.kept])]
            if not changes:
                return await self._store_end()
            await self._change(changes[0])
            await self.read()  # another version may lead to other messages
        raise Conflict("the transcript differs from the stored chat in too many places", "conflict")

    async def _change(self, pair: Pair) -> None:
        """The later messages stay if the client still has them, as after correcting an old message."""
        sent = self.alignment.transcript[pair.sent]
        kept = self.alignment.history[pair.kept]
        branch = kept is self.alignment.last
        if (version := kept.versions.get(sent.identity)) is not None:
            await self.persona.edit_message(self.conversation, kept.message.id, selected=version, branch=branch)
        else:
            await self._import([self._alternative(kept.message, sent, branch=branch)])

    async def _store_end(self) -> ReplyPlace:
        alignment = self.alignment
        added = alignment.added
        last = alignment.last
        batch = []
        if alignment.abandoned:
            replaced = alignment.abandoned[0]
            next_role = added[0].role if added else ASSISTANT
            if replaced.role == next_role and _can_change(replaced):
                if not added:
                    return ReplyPlace(alternative_to=replaced.message)
                batch.append(self._alternative(replaced.message, added[0], branch=True))
                added = added[1:]
            elif last is not None and _can_change(last):  # a copy of the last common message starts the branch
                batch.append(self._alternative(last.message, alignment.transcript[-len(added) - 1], branch=True))
        previous = _state_of(alignment.history[-1].message) if alignment.history else None
        for sent in added:
            batch.append(self._message(sent, batch[-1]["id"] if batch else previous))
        if not batch:
            assert last is not None
            return ReplyPlace(last.message.id, last.message.version)
        await self._import(batch)
        version = batch[-1]["id"]
        return ReplyPlace(batch[-1].get("alternative_to", version), version)

    def _message(self, sent: SentMessage, origin: object) -> dict[str, Any]:
        return {
            "id": _derived_id(origin, sent.identity),
            "author": self.user if sent.role == USER else self.persona.name,
            "time": time.time(),
            "content": sent.text,
            "payload": storable_payload(sent.payload, sent.text),
        }

    def _alternative(self, stored: Message, sent: SentMessage, *, branch: bool) -> dict[str, Any]:
        return self._message(sent, _state_of(stored)) | {"author": stored.author, "alternative_to": stored.id, "branch": branch}

    async def _import(self, batch: list[dict[str, Any]]) -> None:
        metadata = None
        if not self.alignment.history:
            opening = next((sent.text for sent in self.alignment.transcript if sent.role == USER), "")
            metadata = {"title": " ".join(opening[:TITLE_LENGTH].split())}
        await self.persona.import_messages(self.conversation, batch, user=self.user, metadata=metadata)
