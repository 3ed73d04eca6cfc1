"""The innkeeper's two conversations, for clients that have no user token, such as the terminal."""

import secrets
from typing import Any, Final

from pilotfish import AsyncSidecar, NotFound
from pilotfish.conversations import Message

from .accounts import Account
from .characters import BUILT_IN
from .replies import COMMON_ROOM, HOST, REPLY_SUFFIX, Replies, speaker

PAGE: Final = 30


class Chat:
    """One player's view of the common room, or of their private conversation."""

    def __init__(self, sidecar: AsyncSidecar, account: Account, is_private: bool) -> None:
        self._persona = sidecar.persona(HOST).since(account.read_at)
        self._account = account
        self._name = f"{account.id}/private" if is_private else COMMON_ROOM
        self.replies = Replies(sidecar, account, BUILT_IN[HOST], self._name)

    def _is_own(self, message_id: str) -> bool:
        return message_id.startswith(f"{self._account.id}/")

    def _require_own(self, message_id: str) -> None:
        if not self._is_own(message_id):
            raise NotFound("you have no such message")

    def _view(self, message: Message) -> dict[str, Any]:
        return {
            "id": message.id,
            "position": message.position,
            "author": speaker(message),
            "content": message.content.strip(),
            "status": message.status,
            "reply_to": message.reply_to,
            "is_own": self._is_own(message.id),
            "alternatives": [alternative.id for alternative in message.alternatives],
            "selected": message.selected,
        }

    async def page(self, before: str) -> dict[str, Any]:
        messages = await self._persona.history(self._name, PAGE + 1, before=before)
        return {"messages": list(map(self._view, messages[-PAGE:])), "more": len(messages) > PAGE}

    async def say(self, content: str) -> str:
        user, message_id = self._account.id, f"{self._account.id}/{secrets.token_hex(8)}"
        await self._persona.add_message(self._name, user, content, id=message_id, author_name=self._account.name)
        await self.replies.remember(message_id, content)
        await self.replies.react(content)
        return message_id

    async def edit(self, message_id: str, content: str) -> None:
        await self.replies.question(message_id)
        await self._persona.edit_message(self._name, message_id, content=content)
        await self.replies.remember(message_id, content)
        await self._drop_title()

    async def _drop_title(self) -> None:
        """The page's title may quote the message. The page sets it again."""
        if self._name != COMMON_ROOM:
            await self._persona.patch_conversation_metadata(self._name, {"title": None}, user=self._account.id)

    async def select(self, message_id: str, alternative: str) -> None:
        self._require_own(message_id)
        await self._persona.edit_message(self._name, message_id, selected=alternative)

    async def delete(self, message_id: str) -> None:
        """Also deletes the reply and the memory, which may quote the message."""
        self._require_own(message_id)
        await self._persona.delete_message(self._name, message_id + REPLY_SUFFIX)
        await self._persona.forget(message_id)
        await self._persona.delete_message(self._name, message_id)
        await self._drop_title()
