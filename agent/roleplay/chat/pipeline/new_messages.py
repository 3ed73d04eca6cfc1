"""Moderates the messages and memories that an application or a page stores itself, before they enter a prompt."""

import time
from typing import Final

from msgspec import UNSET
from msgspec.json import Decoder, encode
from msgspec.structs import replace

from agent.documents.interface.routes import Forward, Reply
from agent.documents.interface.subjects import token_user
from agent.roleplay.chat.conversations.lines import USER
from agent.roleplay.chat.personas.authorship import is_users_own
from agent.roleplay.chat.personas.model import (
    CONTENT_LENGTH_MAX,
    ImportedMessage,
    MessageEdit,
    MessageImport,
    NewMemory,
    NewMessage,
    ReplyTokens,
)
from agent.roleplay.chat.personas.request_names import persona_name
from agent.roleplay.chat.pipeline.moderation import Moderation
from agent.roleplay.chat.turns.calls import PersonaCalls, RouteCaller
from agent.runtime.api.call import Call
from agent.runtime.api.errors import NO, ApiError

NEW_S: Final = 600.0
"""An imported message that is older than this is history, and no refusal may stop its import."""
_MESSAGE: Final = Decoder(NewMessage)
_IMPORT: Final = Decoder(MessageImport)
_EDIT: Final = Decoder(MessageEdit)
_MEMORY: Final = Decoder(NewMemory)
_TOKENS: Final = Decoder(ReplyTokens)
_HEARTBEAT: Final = encode(ReplyTokens(offset=0))


class NewMessages:
    """Each public method is a `Front` of the store's routes."""

    def __init__(self, moderation: Moderation, routes: RouteCaller) -> None:
        self._moderation = moderation
        self._routes = routes

    async def _checked[Message: (NewMessage, ImportedMessage)](self, message: Message, persona: str, user: str | None) -> Message:
        if not is_users_own(message, persona, user):
            return message
        content, payload = await self._moderation.rewritten(user or message.author, [message.content, message.payload])
        return replace(message, content=content, payload=payload)

    async def add(self, call: Call, forward: Forward) -> Reply:
        if not self._moderation.is_active:
            return await forward(call.body, {})
        message = call.read_body(_MESSAGE)
        checked = await self._checked(message, persona_name(call), message.user)
        return await forward(call.body if checked == message else encode(checked), {})

    async def edit(self, call: Call, forward: Forward) -> Reply:
        """Only the stored message tells whose text an edit replaces."""
        if not self._moderation.is_active:
            return await forward(call.body, {})
        edit, plan = call.read_body(_EDIT), call.plan
        if edit.content is UNSET and edit.payload is UNSET:
            return await forward(call.body, {})
        calls = PersonaCalls(self._routes, persona_name(call), b"", plan.timeout_s)
        stored = await calls.message(plan.text("conversation"), plan.text("id"))
        if stored is not None and stored.author != calls.persona and (stored.payload or {}).get("role", USER) == USER:
            content, payload = await self._moderation.rewritten(stored.author, [edit.content, edit.payload])
            edit = replace(edit, content=content, payload=payload)
        return await forward(encode(edit), {})

    async def stream(self, call: Call, forward: Forward) -> Reply:
        """A page's text is stored only at its end, whole. The owner then lacks the earlier tokens, so the writer sends them again."""
        user = token_user(call.plan)
        if not (user and self._moderation.is_active):
            return await forward(call.body, {})
        tokens = call.read_body(_TOKENS)
        if tokens.offset + len(tokens.text) > CONTENT_LENGTH_MAX:
            raise ApiError(413, "too_large", f"a streamed message that a plugin moderates has at most {CONTENT_LENGTH_MAX} characters", NO)
        if tokens.end is None:
            return await forward(_HEARTBEAT, {})
        text, payload = await self._moderation.rewritten(user, [tokens.text, tokens.payload])
        return await forward(encode(replace(tokens, text=text, payload=payload)), {})

    async def remember(self, call: Call, forward: Forward) -> Reply:
        """Lore is the application's own text, so it passes."""
        if not self._moderation.is_active or call.plan.flag("lore"):
            return await forward(call.body, {})
        memory = call.read_body(_MEMORY)
        (content,) = await self._moderation.rewritten(memory.user or "", [memory.content])
        return await forward(call.body if content == memory.content else encode(replace(memory, content=content)), {})

    async def add_batch(self, call: Call, forward: Forward) -> Reply:
        if not self._moderation.is_active:
            return await forward(call.body, {})
        batch, persona, since = call.read_body(_IMPORT), persona_name(call), time.time() - NEW_S
        messages = list(batch.messages)
        for place, message in enumerate(batch.messages):
            if message.time >= since:
                messages[place] = await self._checked(message, persona, message.user or batch.user)
        return await forward(call.body if messages == batch.messages else encode(replace(batch, messages=messages)), {})
