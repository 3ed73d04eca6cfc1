"""Begins a model call's turn at the owner, and has its reply recorded. A storage failure fails the call only if the turn would be lost."""

import asyncio
from typing import Final, Literal

from agent.roleplay.chat import time_zones
from agent.roleplay.chat.characters.catalog import Character
from agent.roleplay.chat.completions import prompt
from agent.roleplay.chat.completions.caller import Caller, Recall
from agent.roleplay.chat.completions.recorder import Recorder
from agent.roleplay.chat.completions.request import CompletionRequest
from agent.roleplay.chat.personas.context_model import Context
from agent.roleplay.chat.transcripts.messages import GENERATED_BY, NOTES
from agent.roleplay.chat.turns.begin import PATIENCE_SHARE, begin
from agent.roleplay.chat.turns.calls import PersonaCalls
from agent.roleplay.chat.turns.model import CAUSE_DELETED, OVERLOADED, TurnRequest, TurnStart
from agent.runtime.api.errors import ApiError
from agent.runtime.shielding import shielded
from pilotfish.errors import SidecarError

FORWARDED_BYTES_MAX: Final = 1024 * 1024
"""A larger prompt, usually one with images, is compared on this agent instead of at the owner."""
_PASSING_FAILURES: Final = frozenset(
    {OVERLOADED, CAUSE_DELETED, "busy", "timeout", "storage_unavailable", "consistency_unavailable", "catching_up", "moving"}
)
_STORE: Final[dict[bool | None, Literal["unless_background", "always", "never"]]] = {
    None: "unless_background",
    True: "always",
    False: "never",
}


class Turn:
    def __init__(self, calls: PersonaCalls, character: Character, caller: Caller, request: CompletionRequest, budget_bytes: int) -> None:
        self.character = character
        self.caller = caller
        self.request = request
        self.budget_bytes = 0 if caller.recall is Recall.NOTHING else budget_bytes
        """The most that the block may have."""
        self.dropped = 0
        """How many of the first messages the model does not get, to make room for the block."""
        self.quotes: list[prompt.Quote] = []
        self.start = TurnStart()
        """The owner's response, once the turn has begun."""
        self.unstored_reason = ""
        """`BACKGROUND`, or the code of a storage error."""
        self.recorder = Recorder(calls.without_token())
        self._calls = calls
        self._zone = time_zones.zone_of(caller.time_zone)
        self._sources: list[list[prompt.Quote]] = []
        self._begun: asyncio.Future[ApiError | None] = asyncio.get_running_loop().create_future()
        self._reply_settled = asyncio.Event()

    @property
    def conversation(self) -> str:
        return "" if self.unstored_reason else self.start.conversation

    @property
    def system_prompt(self) -> str:
        """Empty if the client has sent its own."""
        return "" if self.request.has_instructions else self.character.system_prompt(self.caller.display_name)

    @property
    def may_never_be_resent(self) -> bool:
        """A caller that names its chat may send only the newest message, so no later request could store this one."""
        return bool(self.caller.conversation) and not self.caller.keeps_history and not self.request.has_earlier_turn

    def refuse_if_unstored(self) -> None:
        """Raise ApiError (429) if a later attempt may store the turn."""
        if self.unstored_reason in _PASSING_FAILURES and self.caller.wants_storage is not False:
            raise ApiError(429, self.unstored_reason, "the message cannot be stored at the moment; send it again")

    def outcome(self) -> str:
        """The value of the header Pilotfish-Stored."""
        return f"false; reason={self.unstored_reason}" if self.unstored_reason else "true"

    def quote(self, budget_bytes: int) -> None:
        """Choose the quotes for a block of this size."""
        self.quotes = prompt.select(self._sources, budget_bytes)

    def block(self) -> str:
        """The text that precedes the user's last message."""
        return prompt.render(self.quotes, self._zone)

    # -- before the model is called

    async def begin(self, *, dry_run: bool = False) -> None:
        """Raises ApiError (401) for a revoked token."""
        try:
            self.start = await self._begin_after_burst(self._turn_request(dry_run=dry_run))
        except ApiError as error:
            if error.status == 401:
                raise
            self.start = TurnStart(unstored_reason=error.code)
        self.unstored_reason = self.start.unstored_reason
        self._sources = self._quotes_of(self.start.context)
        self.quote(self.budget_bytes)

    def _turn_request(self, *, dry_run: bool) -> TurnRequest:
        token = self.caller.token
        return TurnRequest(
            self.caller.user,
            messages=self.request.messages,
            conversation=self.caller.conversation,
            story=self.caller.story,
            remember=self.character.remembers,
            bytes=self.budget_bytes,
            metadata={GENERATED_BY: self.character.model, NOTES: {"device": self.caller.device}},
            store=_STORE[self.caller.wants_storage],
            dry_run=dry_run,
            dropped=self.dropped,
            keeps_history=self.caller.keeps_history,
            may_be_task=self.caller.keeps_history and self.request.is_lone_message and not self.request.is_streamed,
            character=self.character.card.name,
            api_key_issued_at=token.issued_at if token is not None and token.grant.api_key else None,
        )

    async def _begin_after_burst(self, request: TurnRequest) -> TurnStart:
        """Queue once more if the owner has kept the turn waiting. It does that only in a burst: a lasting overload sheds sooner."""
        loop = asyncio.get_running_loop()
        asked_at = loop.time()
        start = await self._begin_at_owner(request)
        has_waited_long = loop.time() - asked_at >= PATIENCE_SHARE * self._calls.timeout_s
        if start.unstored_reason == OVERLOADED and has_waited_long:
            return await self._begin_at_owner(request)
        return start

    async def _begin_at_owner(self, request: TurnRequest) -> TurnStart:
        if len(self.request.fields["messages"]) > FORWARDED_BYTES_MAX:
            return await begin(self._calls, request)
        try:
            async with asyncio.timeout(2 * PATIENCE_SHARE * self._calls.timeout_s):  # for its reads and its writes
                return await self._calls.query(TurnStart, "turns.begin", request, **self._calls.zone_parameter())
        except TimeoutError:
            return TurnStart(unstored_reason="timeout")

    def _quotes_of(self, context: Context) -> list[list[prompt.Quote]]:
        """A client that sends a system prompt has its own copy of the card, and adds that lore itself."""
        lore: list[prompt.Quote] = []
        if not self.request.has_instructions and self.start.query:
            card_lore = self.character.card.lore_for(self.start.query, self.caller.display_name)
            lore += [prompt.quote_lore("card", text) for text in card_lore]
        lore += [prompt.quote_lore(f"lore#{one.id}", one.content) for one in context.lore]
        if self.caller.recall is not Recall.EVERYTHING:
            return [lore]
        memories = [prompt.quote_memory(f"memory#{one.id}", one.content) for one in context.memories]
        passages = [prompt.quote_passage(passage, self.caller.user, self.character.persona, self._zone) for passage in context.passages]
        return [lore, memories, passages]

    async def wait_begun(self) -> None:
        """Raises ApiError (401) for a revoked token."""
        if (error := await shielded(self._begun)) is not None:
            raise error

    # -- in a task of its own, which outlasts a client that leaves

    async def store(self) -> None:
        refusal: ApiError | None = ApiError(500, "internal", "the request failed; see the agent's log")
        try:
            await self.begin()
            refusal = None
        except ApiError as error:
            refusal = error
        finally:
            self._begun.set_result(refusal)
        try:
            if self.start.reply is not None:
                await self.recorder.record(self.start.conversation, self.start.reply)
        except (ApiError, SidecarError) as error:
            self.unstored_reason = error.code
        finally:
            self._reply_settled.set()

    async def wait_reply_stored(self) -> None:
        self.recorder.end()
        if self.unstored_reason:
            return
        try:
            await asyncio.wait_for(self._reply_settled.wait(), self._calls.timeout_s * PATIENCE_SHARE)
        except TimeoutError:
            self.unstored_reason = "timeout"
