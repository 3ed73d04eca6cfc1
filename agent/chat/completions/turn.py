"""The storage work around one model call. No storage failure fails the call."""

import asyncio
import secrets
from collections.abc import Awaitable
from contextlib import suppress
from typing import Final, TypeVar
from urllib.parse import quote

from msgspec import convert

from agent.chat.completions import api_keys, background_calls, prompt
from agent.chat.completions.caller import Caller
from agent.chat.completions.characters import Character
from agent.chat.completions.chat_writer import ChatWriter
from agent.chat.completions.recorder import Recorder
from agent.chat.completions.transcript import USER, CompletionRequest
from agent.chat.search.context_model import ALIGNED_MESSAGES, Context, ContextQuery, SimilarChat
from agent.runtime.api.errors import NO, ApiError
from pilotfish.documents import Documents
from pilotfish.errors import SidecarError
from pilotfish.personas import Persona

T = TypeVar("T")
DEPTH_MARGIN: Final = 8
DEPTH_MAX: Final = 2000
QUERY_LENGTH_MAX: Final = 2000
SHORT_QUESTION_LENGTH: Final = 16
BACKGROUND: Final = "background"


class Turn:
    """`patience_s` bounds each wait of the client for storage."""

    def __init__(self, documents: Documents, character: Character, caller: Caller, request: CompletionRequest, patience_s: float) -> None:
        self.caller = caller
        self.quotes: list[prompt.Quote] = []
        self.unstored_reason = ""
        """`BACKGROUND`, or the code of a storage error."""
        self.recorder = Recorder(character.model, "" if request.prefill is None else request.prefill.text)
        self._documents = documents
        self._persona = Persona(documents, character.persona)
        self._character = character
        self._request = request
        self._patience_s = patience_s
        self._chat = self._writer(caller.conversation or f"{caller.user}/{secrets.token_hex(8)}", ALIGNED_MESSAGES)
        self._candidates: list[SimilarChat] | None = None
        """The chats that the transcript may continue, until they have been compared with it."""
        self._transcript_settled = asyncio.Event()
        self._reply_settled = asyncio.Event()

    @property
    def conversation(self) -> str:
        return "" if self.unstored_reason else self._chat.conversation

    def outcome(self) -> str:
        """The value of the header Pilotfish-Stored."""
        return f"false; reason={self.unstored_reason}" if self.unstored_reason else "true"

    def upstream_body(self) -> bytes:
        system_prompt = self._character.system_prompt(self.caller.display_name)
        return prompt.upstream_body(self._request, self._character.model, system_prompt, prompt.render(self.quotes))

    # -- before the model is called

    async def prepare(self, budget_bytes: int) -> None:
        """Choose the quotes. Raises ApiError (401) for a revoked token."""
        request = self._request
        may_guess = self.caller.wants_storage is not True
        is_task = not request.transcript or (may_guess and background_calls.is_task(request))
        if is_task:
            await self._attempt(self._authorized_context(ContextQuery(self.caller.user)))  # only checks the token
            self.unstored_reason = BACKGROUND
            return
        context = await self._attempt(self._recall(budget_bytes)) or Context()
        if may_guess and background_calls.quotes_exchange(request, context.passages):
            self.unstored_reason = BACKGROUND
            return
        if self.caller.wants_storage is False or (may_guess and background_calls.is_aside(request)):
            self.unstored_reason = BACKGROUND
        if request.question is not None:
            self.quotes = prompt.select(self._sources(context), budget_bytes)

    async def dry_run(self) -> None:
        """Find the conversation that `store` would write to."""
        await self._attempt(self._recognize())

    async def _attempt(self, work: Awaitable[T]) -> T | None:
        try:
            async with asyncio.timeout(self._patience_s):
                return await work
        except TimeoutError:
            self.unstored_reason = "timeout"
        except SidecarError as error:
            if error.status == 401:
                raise ApiError(401, error.code, str(error), NO) from None
            self.unstored_reason = error.code
        return None

    def _query_text(self) -> str:
        """All that the user has said since the last reply, where clients also put notes. "And then?" is about the message before it."""
        question = self._request.question
        if question is None:
            return ""
        text = question.text
        earlier = [message for message in self._request.transcript if message.place < question.place]
        while earlier and earlier[-1].role == USER and len(text) < QUERY_LENGTH_MAX:
            text = f"{earlier.pop().text}\n{text}"
        if len(text.encode()) < SHORT_QUESTION_LENGTH and earlier:
            text += f"\n{earlier[-1].text}"
        half = QUERY_LENGTH_MAX // 2
        return text if len(text) <= QUERY_LENGTH_MAX else f"{text[-half:]}\n{text[:half]}"

    async def _context(self, query: ContextQuery) -> Context:
        path = f"/v1/personas/{quote(self._persona.name, safe='')}/context"
        return convert(await self._documents.request("POST", path, {}, query), Context)

    async def _authorized_context(self, query: ContextQuery) -> Context:
        context, _ = await asyncio.gather(self._context(query), api_keys.refuse_revoked(self._documents, self.caller.token))
        return context

    async def _recall(self, budget_bytes: int) -> Context:
        fingerprints = [message.fingerprint for message in self._request.transcript]
        query = ContextQuery(self.caller.user, self._query_text(), budget_bytes, fingerprints, self.caller.conversation)
        context = await self._authorized_context(query)
        self._candidates = context.chats
        quoted = {passage.conversation for passage in context.passages}
        if self.caller.conversation in quoted or any(chat.conversation in quoted for chat in context.chats):
            await self._recognize()  # the client may have replaced those messages. Otherwise the model need not wait for this
        return context

    def _writer(self, conversation: str, depth: int) -> ChatWriter:
        transcript = self._request.transcript
        depth = max(depth, min(len(transcript), ALIGNED_MESSAGES)) + DEPTH_MARGIN
        return ChatWriter(self._persona, self.caller.user, conversation, transcript, min(depth, DEPTH_MAX))

    async def _recognize(self) -> None:
        """Find the chat that the transcript continues, unless that is done. Raises SidecarError."""
        if self._candidates is None:
            return
        chats = [self._writer(chat.conversation, chat.depth) for chat in self._candidates]
        self._candidates = None
        if self.caller.conversation:
            self._chat = next(iter(chats), self._chat)
            await self._chat.read()
            return
        await asyncio.gather(*(chat.read() for chat in chats))
        same = [chat for chat in chats if chat.alignment.is_same_chat()]
        self._chat = max(same, key=lambda chat: chat.alignment.fit(), default=self._chat)

    def _sources(self, context: Context) -> list[list[prompt.Quote]]:
        """A client that sends a system prompt has its own copy of the card, and adds that lore itself."""
        lore: list[prompt.Quote] = []
        if not self._request.instructions:
            card_lore = self._character.card.lore_for(self._query_text(), self.caller.display_name)
            lore += [prompt.quote_lore("card", text) for text in card_lore]
        lore += [prompt.quote_lore(f"lore#{one.id}", one.content) for one in context.lore]
        memories = [prompt.quote_memory(f"memory#{one.id}", one.content) for one in context.memories]
        superseded = self._chat.alignment.superseded_ids()
        passages = [one for one in context.passages if one.conversation != self._chat.conversation or one.id not in superseded]
        return [lore, memories, [prompt.quote_passage(passage, self.caller.user, self._persona.name) for passage in passages]]

    # -- while the model writes

    async def store(self) -> None:
        """Store the new messages and then the reply. It outlasts a client that leaves."""
        if self.unstored_reason:
            return
        try:
            await self._recognize()
            place = await self._chat.store_transcript()
            self._transcript_settled.set()
            await self.recorder.record(self._chat, place)
        except SidecarError as error:
            self.unstored_reason = error.code
            return
        finally:
            self._transcript_settled.set()
            self._reply_settled.set()
        with suppress(SidecarError):  # indexes the new messages now, instead of before the next reply
            await self._context(ContextQuery(self.caller.user, conversation=self._chat.conversation))

    async def wait_transcript_stored(self) -> None:
        if not self.unstored_reason:
            await self._attempt(self._transcript_settled.wait())

    async def wait_reply_stored(self) -> None:
        self.recorder.end()
        if not self.unstored_reason:
            await self._attempt(self._reply_settled.wait())
