"""The state of one turn through the completions endpoint. A storage failure fails the call only if the turn would be lost."""

import asyncio
import time
from typing import Final, Literal

from agent.roleplay.chat import time_zones
from agent.roleplay.chat.characters.catalog import Character
from agent.roleplay.chat.completions.caller import Caller
from agent.roleplay.chat.completions.recorder import Recorder
from agent.roleplay.chat.completions.refusals import Refusals
from agent.roleplay.chat.completions.request import CompletionRequest
from agent.roleplay.chat.conversations.payloads import text_of
from agent.roleplay.chat.personas.model import USAGE
from agent.roleplay.chat.pipeline.steps import Admitted, Pipeline
from agent.roleplay.chat.prompts import told
from agent.roleplay.chat.prompts.assemble import Assembled, Draft
from agent.roleplay.chat.prompts.history import Cast
from agent.roleplay.chat.prompts.instructions import has_own_character
from agent.roleplay.chat.prompts.window import BYTES_PER_TOKEN, Window
from agent.roleplay.chat.transcripts.messages import FINISH_REASON, GENERATED_BY, NOTES, USER
from agent.roleplay.chat.turns.begin import begin
from agent.roleplay.chat.turns.calls import PersonaCalls
from agent.roleplay.chat.turns.model import BACKGROUND, CAUSE_DELETED, OVERLOADED, PATIENCE_SHARE, OpenReply, TurnRequest, TurnStart
from agent.roleplay.chat.usage.model import estimated_usage
from agent.runtime.api.errors import ApiError
from agent.runtime.shielding import shielded
from pilotfish.errors import SidecarError

FORWARDED_BYTES_MAX: Final = 1024 * 1024
"""A larger prompt, usually one with images, is compared on this agent instead of at the owner."""
REFUSED: Final = "refused"
"""The reason for not storing a turn whose prompt the provider has refused."""
CHARGE_SHARE: Final = PATIENCE_SHARE / 2
"""Of the timeout: how long the reply's end waits for the ledger."""
_PASSING_FAILURES: Final = frozenset(
    {OVERLOADED, CAUSE_DELETED, "busy", "timeout", "storage_unavailable", "consistency_unavailable", "catching_up", "moving"}
)
_STORE: Final[dict[bool | None, Literal["unless_background", "always", "never"]]] = {
    None: "unless_background",
    True: "always",
    False: "never",
}


def sends_only_newest(caller: Caller, request: CompletionRequest) -> bool:
    """Whether the chat's earlier turns must come from storage. No later request could store this one either."""
    return bool(caller.conversation) and not caller.keeps_history and not request.has_earlier_turn


def request_for_owner(character: Character, caller: Caller, request: CompletionRequest, *, dry_run: bool) -> TurnRequest:
    """The reply opens with an estimate of its usage, which stays if this agent dies."""
    usage = estimated_usage(len(request.fields["messages"]) // BYTES_PER_TOKEN, 0)
    token = caller.token
    questions = [message for message in request.messages if message["role"] == USER]
    regenerates = caller.regenerates and request.is_lone_message and bool(questions)  # a transcript shows a regeneration itself
    return TurnRequest(
        caller.user,
        question=text_of(questions[0]) if regenerates else None,
        messages=[] if regenerates else request.messages,
        conversation=caller.conversation,
        story=caller.story,
        remember=character.remembers,
        metadata={GENERATED_BY: character.model, USAGE: usage, NOTES: {"device": caller.device}},
        store=_STORE[caller.wants_storage],
        dry_run=dry_run,
        keeps_history=caller.keeps_history,
        may_be_task=caller.keeps_history and request.is_lone_message and not request.is_streamed,
        character="" if regenerates else character.card.name,
        api_key_issued_at=token.issued_at if token is not None and token.grant.api_key else None,
        regenerate=regenerates,
    )


def draft_of(character: Character, caller: Caller, request: CompletionRequest, window: Window, recall_bytes: int) -> Draft:
    has_character = caller.wants_character
    if has_character is None:
        has_character = not has_own_character(request.messages, character.card)
    return Draft(
        character,
        Cast(caller.user, character.persona, character.card.name, is_group=False),
        request.messages,
        window,
        recall_bytes,
        recall=caller.recall,
        user_name=caller.display_name,
        zone=time_zones.zone_of(caller.time_zone),
        has_character=has_character,
        encoded=request.raw_messages,
    )


class Turn:
    def __init__(
        self,
        pipeline: Pipeline,
        calls: PersonaCalls,
        caller: Caller,
        request: CompletionRequest,
        admitted: Admitted,
        screened_texts: list[str],
    ) -> None:
        self.character = admitted.draft.character
        self.has_character = admitted.draft.has_character
        self.caller = caller
        self.request = request
        self.start = TurnStart()
        """The owner's response, once the turn has begun."""
        self.prompt = Assembled([], "", [], [], "", 0, 0)
        """Once it has been assembled."""
        self.unstored_reason = ""
        """`BACKGROUND`, or the code of a storage error."""
        self.recorder = Recorder(calls.without_token())
        self.screened_texts = screened_texts
        self.refusals = Refusals(calls, caller.user)
        self.is_refused = False
        """The provider has refused the prompt's content."""
        self.suspects_recall = False
        """The call has been repeated after that, without the recalled text."""
        self.may_cost = False
        """The model has been called, and has not refused."""
        self._started_at = time.time()
        self._pipeline = pipeline
        self._admitted = admitted
        self._calls = calls
        self._begun: asyncio.Future[ApiError | None] = asyncio.get_running_loop().create_future()
        self._reply_settled = asyncio.Event()

    @property
    def conversation(self) -> str:
        return "" if self.unstored_reason else self.start.conversation

    @property
    def draft(self) -> Draft:
        return self._admitted.draft

    def refuse_if_unstored(self) -> None:
        """Raise ApiError (429) if a later attempt may store the turn."""
        if self.unstored_reason in _PASSING_FAILURES and self.caller.wants_storage is not False:
            raise ApiError(429, self.unstored_reason, "the message cannot be stored at the moment; send it again")

    def outcome(self) -> str:
        """The value of the header Pilotfish-Stored."""
        return f"false; reason={self.unstored_reason}" if self.unstored_reason else "true"

    def assemble(self, draft: Draft) -> None:
        """A refusal of the model repeats this with another draft."""
        self._admitted = self._admitted._replace(draft=draft)
        self.prompt = self._pipeline.assemble(self._admitted, self.start.context, self.start.query)
        self.recorder.told = told.record(self.prompt.quotes, self.prompt.turns)

    def summarize(self) -> None:
        if not self.unstored_reason:
            self._pipeline.summarize(self._admitted, self.start.context, self.prompt)

    # -- before the model is called

    async def begin(self) -> None:
        """Raises ApiError (401) for a revoked token."""
        try:
            self.start = await self._begin_after_burst()
        except ApiError as error:
            if error.status == 401:
                raise
            self.start = TurnStart(unstored_reason=error.code)
        self.unstored_reason = self.start.unstored_reason
        draft = self.draft._replace(conversation=self.start.conversation or self.caller.conversation)
        is_task = self.unstored_reason == BACKGROUND and self.caller.wants_storage is not False
        if is_task and self.request.has_instructions and not self.caller.wants_character:  # such as for the chat's title
            draft = draft._replace(has_character=False)
        self._admitted = self._admitted._replace(draft=draft)

    async def _begin_after_burst(self) -> TurnStart:
        """Queue once more if the owner has kept the turn waiting. It does that only in a burst: a lasting overload sheds sooner."""
        loop = asyncio.get_running_loop()
        asked_at = loop.time()
        start = await self._begin_at_owner()
        has_waited_long = loop.time() - asked_at >= PATIENCE_SHARE * self._calls.timeout_s
        if start.unstored_reason == OVERLOADED and has_waited_long:
            return await self._begin_at_owner()
        return start

    async def _begin_at_owner(self) -> TurnStart:
        _, request, history, _ = self._admitted
        if len(self.request.fields["messages"]) > FORWARDED_BYTES_MAX:
            return await begin(self._calls, request, history)
        try:
            async with asyncio.timeout(2 * PATIENCE_SHARE * self._calls.timeout_s):  # for its reads and its writes
                return await self._calls.begin_turn(request, history)
        except TimeoutError:
            return TurnStart(unstored_reason="timeout")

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
                await self.recorder.record(self.start.conversation, self.start.reply, self._charge)
                await self._settle_refusal(self.start.reply)
        except (ApiError, SidecarError) as error:
            self.unstored_reason = error.code
        finally:
            self._reply_settled.set()
        await self.recorder.wait_ended()
        await self._charge()

    async def _charge(self) -> None:
        """Add the call to the user's ledger, once. That precedes the reply's end, so the ledger has every usage that a reply reports."""
        if not self.may_cost:
            return
        self.may_cost = False
        output = self.recorder.output
        output.metadata[USAGE] = output.usage(self.prompt.size + len(self.request.fields.get("tools", b"")), self.recorder.taken_bytes)
        metadata = {GENERATED_BY: self.character.model, **output.metadata}
        await self._pipeline.ledger.charge(self.caller.user, metadata, self._started_at, self._calls.timeout_s * CHARGE_SHARE)

    async def _settle_refusal(self, reply: OpenReply) -> None:
        """Take back a message that the provider has refused. A regeneration's message was accepted before, and stays."""
        output = self.recorder.output
        is_blocked = self.recorder.is_empty and output.metadata.get(FINISH_REASON) == "content_filter"
        if self.is_refused or is_blocked:
            if reply.alternative == reply.id:
                await self.refusals.withdraw(self.start.conversation, self.request.messages)
                self.unstored_reason = REFUSED
        elif self.suspects_recall and output.is_complete:
            await self.refusals.blame_recall()

    async def wait_reply_stored(self) -> None:
        self.recorder.end()
        if self.unstored_reason:
            return
        try:
            await asyncio.wait_for(self._reply_settled.wait(), self._calls.timeout_s * PATIENCE_SHARE)
        except TimeoutError:
            self.unstored_reason = "timeout"
