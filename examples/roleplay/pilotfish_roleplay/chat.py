"""Conversations with the innkeeper: one in the common room, and a private one for each player."""

import secrets
from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Any, Final

from pilotfish import AsyncSidecar, NotFound
from pilotfish.conversations import Message

from .accounts import Account
from .models import Model, ModelError, Prompt

PERSONA: Final = "innkeeper"
PERSONA_NAME: Final = "Innkeeper"
PAGE: Final = 30
CONTEXT_MESSAGES: Final = 20
MEMORIES_RECALLED: Final = 4
REACTIONS: Final = {"dragon": {"fear": 0.2}, "gold": {"joy": 0.2}, "song": {"joy": 0.3}}
_REPLY: Final = ".reply"


class Chat:
    """One player's view of a conversation.

    The IDs of a player's messages start with the account's ID, and so do those of the replies. That shows who may change a message, and
    all of them carry the player as `user`, which brings them into the player's export and erasure.
    """

    def __init__(self, sidecar: AsyncSidecar, account: Account, is_private: bool) -> None:
        self._persona = sidecar.persona(PERSONA)
        self._account = account
        self._is_private = is_private
        self._name = f"{account.id}/private" if is_private else "common-room"

    def _is_own(self, message_id: str) -> bool:
        return message_id.startswith(f"{self._account.id}/")

    def _require_own(self, message_id: str) -> None:
        if not self._is_own(message_id):
            raise NotFound("you have no such message")

    def _view(self, message: Message) -> dict[str, Any]:
        return {
            "id": message.id,
            "position": message.position,
            "author": message.author,
            "content": message.content,
            "reply_to": message.reply_to,
            "is_own": self._is_own(message.id),
            "alternatives": [alternative.id for alternative in message.alternatives],
            "selected": message.selected,
        }

    async def page(self, before: str) -> dict[str, Any]:
        messages = await self._persona.history(self._name, PAGE + 1, before=before)
        return {"messages": list(map(self._view, messages[-PAGE:])), "more": len(messages) > PAGE}

    async def changes(self) -> AsyncGenerator[dict[str, Any], None]:
        """The latest page, and then only what changes."""
        async for change in self._persona.watch(self._name, limit=PAGE):
            yield {"reset": change.reset, "more": change.more, "deleted": change.deleted, "messages": [*map(self._view, change.messages)]}

    async def say(self, content: str) -> str:
        user, message_id = self._account.id, f"{self._account.id}/{secrets.token_hex(8)}"
        await self._persona.add_message(self._name, self._account.name, content, id=message_id, user=user)
        await self._remember(message_id, content)
        if emotions := next((emotions for topic, emotions in REACTIONS.items() if topic in content.lower()), None):
            await self._persona.feel(emotions)
        return message_id

    async def _remember(self, message_id: str, content: str) -> None:
        """A product would have the model extract facts here, and store them with an embedding."""
        importance = 0.9 if any(topic in content.lower() for topic in REACTIONS) else 0.3
        await self._persona.remember(content, id=message_id, importance=importance, user=self._account.id)

    async def edit(self, message_id: str, content: str) -> None:
        if message_id.endswith(_REPLY):
            raise NotFound("you have no such message")
        self._require_own(message_id)
        await self._persona.edit_message(self._name, message_id, content=content)
        await self._remember(message_id, content)

    async def select(self, message_id: str, alternative: str) -> None:
        self._require_own(message_id)
        await self._persona.edit_message(self._name, message_id, selected=alternative)

    async def delete(self, message_id: str) -> None:
        """Also deletes the reply and the memory, which may quote the message."""
        self._require_own(message_id)
        await self._persona.delete_message(self._name, message_id + _REPLY)
        await self._persona.forget(message_id)
        await self._persona.delete_message(self._name, message_id)

    async def prompt(self, message_id: str) -> Prompt:
        """Only recent messages can be answered."""
        self._require_own(message_id)
        recent = await self._persona.history(self._name, CONTEXT_MESSAGES + PAGE)
        end = next((index + 1 for index, message in enumerate(recent) if message.id == message_id and not message.reply_to), 0)
        if not end:
            raise NotFound("that message was deleted, or is too far back")
        turns = [
            {"role": "assistant" if message.reply_to else "user", "content": message.content}
            for message in recent[:end][-CONTEXT_MESSAGES:]
        ]
        reply = next((message for message in recent if message.id == message_id + _REPLY), None)
        # Memories stay out of the common room, where others would read them.
        memories = await self._persona.recall(MEMORIES_RECALLED + 1, user=self._account.id) if self._is_private else []
        recalled = [memory.content for memory in memories if memory.id != message_id][:MEMORIES_RECALLED]
        return Prompt(self._account.name, turns, recalled, 0 if reply is None else len(reply.alternatives) or 1)

    async def reply(self, message_id: str, prompt: Prompt, model: Model) -> AsyncGenerator[str, None]:
        """Stream a reply, and store it once it is complete. A further reply to the same message becomes an alternative."""
        content, reply_id = "", message_id + _REPLY
        async with aclosing(model.reply(prompt)) as pieces:
            async for piece in pieces:
                content += piece
                yield piece
        if not (content := content.strip()):
            raise ModelError("the reply is empty")
        if prompt.attempt:
            await self._persona.add_alternative(self._name, reply_id, PERSONA_NAME, content)
        else:
            await self._persona.add_message(self._name, PERSONA_NAME, content, id=reply_id, reply_to=message_id, user=self._account.id)
