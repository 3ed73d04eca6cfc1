"""Takes the first steps of a turn for `POST /v1/personas/NAME/turns` and `context`, whose caller calls the model itself."""

from typing import Any, Final

from msgspec import Raw, Struct
from msgspec.json import Decoder, encode
from msgspec.structs import asdict, replace

from agent.documents.interface.routes import Forward, Reply
from agent.roleplay.chat import time_zones
from agent.roleplay.chat.characters.catalog import CARD_PROMPT, Character, card_of
from agent.roleplay.chat.characters.model import name_of
from agent.roleplay.chat.conversations.lines import USER
from agent.roleplay.chat.conversations.payloads import check_messages
from agent.roleplay.chat.personas.context_model import Context, ContextQuery, Line, Prompt, PromptOptions
from agent.roleplay.chat.personas.request_names import persona_name
from agent.roleplay.chat.pipeline.steps import Admitted, Pipeline
from agent.roleplay.chat.prompts import told
from agent.roleplay.chat.prompts.assemble import Draft, card_lore
from agent.roleplay.chat.prompts.history import Cast
from agent.roleplay.chat.prompts.window import BYTES_PER_TOKEN, Window
from agent.roleplay.chat.turns.model import TurnRequest, turn_for_context
from agent.runtime.api.call import Call
from agent.runtime.api.errors import UNKNOWN, ApiError, bad

ANYONE: Final = "the player"
"""Fills `{{user}}` in a shared conversation, whose prompt starts alike for all its users."""


class _Stored(Struct):
    context: Context
    conversation: str
    query: str


_TURN: Final = Decoder(TurnRequest)
_QUERY: Final = Decoder(ContextQuery)
_decode_stored = Decoder(_Stored).decode
_decode_context = Decoder(Context).decode
_decode_fields = Decoder(dict[str, Raw]).decode


def _for_owner[Request: PromptOptions](request: Request) -> bytes:
    """Without what only the prompt needs."""
    return encode(replace(request, instructions="", card=None, window_tokens=0))


def _parameters(turn: Admitted) -> dict[str, bytes]:
    return {name: value.encode() for name, value in turn.history.parameters().items()}


def _with_fields(reply: Reply, fields: dict[str, Any]) -> Reply:
    return replace(reply, body=encode(_decode_fields(reply.body) | fields))


def _text_of_question(turn: Admitted, context: Context) -> str:
    asked = context.recent and context.recent.question
    return turn.request.question or (asked.text if asked else "")


class PromptRoutes:
    """Each method is a `Front` of the store's routes."""

    def __init__(self, pipeline: Pipeline, time_zone: str) -> None:
        self._pipeline = pipeline
        self._time_zone = time_zone

    async def turn(self, call: Call, forward: Forward) -> Reply:
        request = call.read_body(_TURN)
        await self._pipeline.check_plan(request.user, request.plan, call.plan.timeout_s)
        request = replace(request, plan="")
        if not call.plan.flag("prompt"):
            return await self._turn_without_prompt(request, forward)
        turn = await self._admit(call, request)
        reply = await forward(_for_owner(turn.request), _parameters(turn))
        stored = _decode_stored(reply.body)
        turn = turn._replace(draft=turn.draft._replace(conversation=stored.conversation))
        context = await self._screened_after_storing(request.user, stored.context)
        context = self._assemble(turn, context, stored.query or _text_of_question(turn, context))
        return _with_fields(reply, {"context": context})

    async def _turn_without_prompt(self, request: TurnRequest, forward: Forward) -> Reply:
        reply = await forward(_for_owner(await self._screened(request)), {})
        if not self._pipeline.is_moderated:
            return reply
        return _with_fields(reply, {"context": await self._screened_after_storing(request.user, _decode_stored(reply.body).context)})

    async def _screened_after_storing(self, user: str, context: Context) -> Context:
        try:
            return await self._pipeline.screen_context(user, context)
        except ApiError as error:
            error.applied = UNKNOWN
            raise

    async def context(self, call: Call, forward: Forward) -> Reply:
        if not call.plan.flag("prompt"):
            return await self._context_without_prompt(call, forward)
        turn = await self._admit(call, turn_for_context(call))
        screened = turn.request
        query = replace(call.read_body(_QUERY), query=screened.question or "", bytes=screened.bytes, speaker=screened.speaker)
        reply = await forward(_for_owner(query), _parameters(turn))
        context = await self._pipeline.screen_context(query.user, _decode_context(reply.body))
        context = self._assemble(turn, context, _text_of_question(turn, context))
        return _with_fields(reply, asdict(context))

    async def _context_without_prompt(self, call: Call, forward: Forward) -> Reply:
        if not self._pipeline.is_moderated:
            return await forward(call.body, {})
        query = call.read_body(_QUERY)
        reply = await forward(encode(replace(query, query=await self._pipeline.screen_text(query.user, query.query))), {})
        return _with_fields(reply, asdict(await self._pipeline.screen_context(query.user, _decode_context(reply.body))))

    async def _character(self, speaker: str, request: TurnRequest) -> Character | None:
        """None if storage has failed. The turn then goes on without a prompt, which its caller may not need.

        Other users never meet a user's own character.
        """
        catalog = self._pipeline.catalog
        user = "" if request.shared else request.user
        try:
            found = await catalog.find(name_of(speaker, user), user) or catalog.blank(speaker)
        except ApiError:
            if request.card is None:
                return None
            found = catalog.blank(speaker)
        return found if request.card is None else found._replace(prompt=CARD_PROMPT, card=card_of(request.card))

    async def _screened(self, request: TurnRequest) -> TurnRequest:
        if request.messages:
            check_messages(request.messages)
            return replace(request, messages=(await self._pipeline.screen(request.user, request.messages)).messages)
        if not (request.question and self._pipeline.is_moderated):
            return request
        return replace(request, question=await self._pipeline.screen_text(request.user, request.question))

    async def _admit(self, call: Call, request: TurnRequest) -> Admitted:
        if request.messages:
            raise bad("prompt", "true", "no `messages` with it; the completions endpoint takes those")
        request = await self._screened(request)
        persona = persona_name(call)
        speaker = request.speaker or persona
        request = replace(request, speaker="" if speaker == persona else speaker)
        is_group = request.shared or speaker != persona
        found = await self._character(speaker, request)
        character = found or self._pipeline.catalog.blank(speaker)
        if is_group or request.card is not None:
            request = replace(request, character=request.character or character.card.name)
        cast = Cast(request.user, speaker, character.card.name, is_group)
        messages = [{"role": "system", "content": request.instructions}] if request.instructions else []
        if request.question is not None:
            messages.append(cast.message_of(Line("", request.user, USER, request.question, request.name)))
        draft = Draft(
            character,
            cast,
            messages,
            Window.of(request.window_tokens or character.window_tokens),
            request.bytes,
            request.conversation,
            user_name=ANYONE if request.shared else request.name or "User",
            zone=time_zones.zone_of(time_zones.checked("time_zone", call.plan.text("time_zone")) or self._time_zone),
            has_character=found is not None,
        )
        return await self._pipeline.admit(persona, request, draft)

    def _assemble(self, turn: Admitted, context: Context, query: str) -> Context:
        if not turn.draft.has_character:
            return replace(context, recent=None)
        assembled = self._pipeline.assemble(turn, context, query)
        self._pipeline.summarize(turn, context, assembled)
        sources = told.record(assembled.quotes, assembled.turns)
        prompt = Prompt(assembled.messages, assembled.block, sources, assembled.pins_left_out, assembled.size // BYTES_PER_TOKEN)
        if not turn.draft.recall_bytes:
            return replace(context, lore=[], memories=[], passages=[], recent=None, prompt=prompt)
        return replace(context, lore=card_lore(turn.draft, query, context.recent) + context.lore, recent=None, prompt=prompt)
