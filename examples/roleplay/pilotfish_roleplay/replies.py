"""Has a character answer a message: takes a turn, calls the model with its prompt, and streams its words into the conversation."""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from typing import Final

from pilotfish import AsyncSidecar, NotFound
from pilotfish.conversations import Message
from pilotfish.personas import PromptOptions
from pilotfish.replies import ReplyWriter

from .accounts import Account
from .characters import BUILT_IN, Character
from .models import Model, ModelError, Prompt, Reasoning

HOST: Final = "innkeeper"
"""The persona that holds the group chat."""
COMMON_ROOM: Final = "common-room"
REACTIONS: Final = {"dragon": {"fear": 0.2}, "gold": {"joy": 0.2}, "song": {"joy": 0.3}}
MOOD_HALF_LIFE_S: Final = 3600.0
REPLY_SUFFIX: Final = ".reply"
INSTRUCTIONS: Final = "Reply in a few sentences."
GO_ON: Final = "(Go on from where you stopped.)"
OnText = Callable[[str], Awaitable[None]] | None


def speaker(message: Message) -> str:
    return message.author_name or message.author


def reactions_to(content: str) -> dict[str, float]:
    return next((emotions for topic, emotions in REACTIONS.items() if topic in content.lower()), {})


def _reply_id(question: Message) -> str:
    version = "" if question.selected in (None, question.id) else f".{question.selected}"
    return question.id + version + REPLY_SUFFIX


async def _write(writer: ReplyWriter, pieces: AsyncGenerator[str], on_text: OnText) -> None:
    async with aclosing(pieces):
        async for piece in pieces:
            if isinstance(piece, Reasoning):
                writer.write_reasoning(piece)
            elif writer.write(piece) and on_text is not None:
                await on_text(piece)
    if not writer.text.strip():
        raise ModelError("the reply is empty")


async def _stream(writer: ReplyWriter, pieces: AsyncGenerator[str], on_text: OnText) -> None:
    if writer.text[-1:].strip():
        writer.write(" ")
    writing = asyncio.create_task(_write(writer, pieces, on_text))
    ended = asyncio.create_task(writer.wait_ended())
    ended.add_done_callback(lambda _: writing.cancel())  # a stop also reaches a model that is silent
    await asyncio.wait([writing])
    if not writing.cancelled():
        writing.result()


class Replies:
    """For one player in one conversation.

    The IDs of a player's messages start with the account's ID, and so do those of the replies. That lets the player change them in the
    group chat. All of them carry the player as `user`, which brings them into the player's export and erasure.
    """

    def __init__(self, sidecar: AsyncSidecar, account: Account, character: Character, conversation: str, session: str = "") -> None:
        self._is_group = (character.id, conversation) == (HOST, COMMON_ROOM)
        if not self._is_group and not conversation.startswith(f"{account.id}/"):
            raise NotFound("you have no such conversation")
        persona = sidecar.persona(character.id, session=sidecar.documents.new_session(session) if session else None)
        self._persona = persona.since(account.read_at)
        self._account = account
        self._character = character
        self._conversation = conversation

    async def greet(self) -> None:
        """Start the conversation. The card's other greetings are alternatives of its first."""
        user, card = self._account.id, self._character.card
        await self._persona.set_conversation_metadata(self._conversation, {"title": ""}, user=user)
        greetings = [card.fill(greeting, self._account.name) for greeting in card.greetings]
        if not greetings:
            return
        first = f"{user}/greeting"
        await self._persona.add_message(self._conversation, self._persona.name, greetings[0], id=first, user=user, author_name=card.name)
        for greeting in greetings[1:]:
            await self._persona.add_alternative(self._conversation, first, self._persona.name, greeting)
        await self._persona.edit_message(self._conversation, first, selected=first)

    async def question(self, message_id: str) -> Message:
        """Raises NotFound unless the player wrote the message."""
        message = await self._persona.message(self._conversation, message_id)
        if message is None or not message_id.startswith(f"{self._account.id}/") or message_id.endswith(REPLY_SUFFIX):
            raise NotFound("you have no such message")
        return message

    async def is_answered(self, question: Message) -> bool:
        return await self._persona.message(self._conversation, _reply_id(question)) is not None

    async def remember(self, message_id: str, content: str) -> None:
        """Only in the common room. Private chats have branches, so the agent quotes their messages instead of copies."""
        if self._is_group:
            importance = 0.9 if reactions_to(content) else 0.3
            await self._persona.remember(
                content, id=message_id, importance=importance, user=self._account.id, metadata={"chat": COMMON_ROOM}
            )

    async def react(self, content: str) -> None:
        """The mood of the common room is in everyone's prompts. What a player says in private changes only the mood towards them."""
        if self._persona.name == HOST and (emotions := reactions_to(content)):
            await self._persona.feel(emotions, user=... if self._is_group else self._account.id, half_life_s=MOOD_HALF_LIFE_S)

    async def answer(self, question: Message, model: Model, *, continues: bool = False, on_text: OnText = None) -> None:
        """A further reply to the same question becomes an alternative, unless it `continues` the first. Raises ModelError."""
        user, reply_id = self._account.id, _reply_id(question)
        earlier = await self._persona.message(self._conversation, reply_id)
        options = self._options(question)
        if earlier is not None and continues:
            context = await self._persona.context(user, GO_ON, conversation=self._conversation, **options)
            async with self._persona.continue_message(self._conversation, reply_id) as writer:
                await _stream(writer, model.reply(Prompt(self._account.name, context.messages, 0)), on_text)
            return
        if earlier is None:
            options["reply_to"] = question.id
            turn = self._persona.turn(user, conversation=self._conversation, id=reply_id, **options)
        else:
            turn = self._persona.turn(user, conversation=self._conversation, regenerate=reply_id, **options)
        async with turn:
            attempt = 0 if earlier is None else len(earlier.alternatives) or 1
            await _stream(turn.reply, model.reply(Prompt(self._account.name, turn.messages, attempt)), on_text)

    def _options(self, question: Message) -> PromptOptions:
        character = self._addressee(question)
        return {
            "name": self._account.name,
            "instructions": INSTRUCTIONS,
            "card": character.card,
            "speaker": character.id,
            "shared": self._is_group,
        }

    def _addressee(self, question: Message) -> Character:
        """In the group chat, a character answers when the player names it."""
        named = (one for one in BUILT_IN.values() if one.card.name.lower() in question.content.lower())
        return next(named, self._character) if self._is_group else self._character
