"""Serves `POST /v1/chat/completions`, `/v1/responses` and `/v1/messages`, and `GET /v1/models`."""

import asyncio
import secrets
import time
import traceback
import weakref
from typing import Final
from weakref import WeakValueDictionary

from msgspec import Raw
from msgspec.json import Decoder

from agent.documents.interface.routes import path_name
from agent.roleplay.chat.admission import Shed
from agent.roleplay.chat.completions import stored_replies
from agent.roleplay.chat.completions.caller import Caller, Verifier, backend_user, identify, may_chat, token_of
from agent.roleplay.chat.completions.endpoints import API, openai_error
from agent.roleplay.chat.completions.formats.codecs import MESSAGES, RESPONSES, Codec
from agent.roleplay.chat.completions.formats.translation import decode_request
from agent.roleplay.chat.completions.model_call import ModelCaller, ModelProxy
from agent.roleplay.chat.completions.refusals import Refusals
from agent.roleplay.chat.completions.request import VALUE_BYTES, CompletionRequest, count_values, parse_request
from agent.roleplay.chat.completions.turn import REFUSED, Turn, draft_of, request_for_owner, sends_only_newest
from agent.roleplay.chat.completions_config import CompletionsConfig
from agent.roleplay.chat.personas.stories import story_of
from agent.roleplay.chat.pipeline.steps import Pipeline
from agent.roleplay.chat.prompts.window import BYTES_PER_TOKEN
from agent.roleplay.chat.turns import api_keys
from agent.roleplay.chat.turns.calls import PersonaCalls, RouteCaller
from agent.roleplay.chat.turns.model import BACKGROUND, OVERLOADED, PATIENCE_SHARE
from agent.roleplay.chat.usage.plans import PLAN_EXCEEDED
from agent.runtime.api.admission import busy
from agent.runtime.api.call import Call
from agent.runtime.api.declaration import Endpoint
from agent.runtime.api.errors import NO, ApiError, bad
from agent.runtime.api.server import ApiServer
from agent.runtime.api.user_grant import VerifiedToken
from agent.runtime.api.user_request import forbidden
from agent.runtime.local_request import ResponseError
from agent.runtime.log import Logger
from agent.runtime.task_set import TaskSet

INLINE_BYTES_MAX: Final = 256 * 1024
"""A larger request is read on a thread."""
WARNING_INTERVAL_S: Final = 60.0
SHED_INTERVAL_S: Final = 0.1
PACED_TURNS_MAX: Final = 512
"""This bounds their wait, and the connections that they hold. Further ones go to the model at once."""
_MEMBERS: Final = Decoder(dict[str, Raw])
_RETRY_FIELDS: Final = b"Retry-After: 2\r\nAccess-Control-Expose-Headers: Retry-After, Pilotfish-Shed\r\n"


def _fail(call: Call, error: ApiError) -> None:
    """Respond with an error in its route's format."""
    if not call.answered:
        call.count(error)
        fields = _RETRY_FIELDS if error.status == 429 else b""
        if error.code == PLAN_EXCEEDED:
            fields = b"X-Should-Retry: false\r\n"  # OpenAI's and Anthropic's clients would otherwise retry
        if error.code == OVERLOADED:
            fields += b"Pilotfish-Shed: storage\r\n"
        format_error = call.plan.route.endpoint.format_error or openai_error
        call.answer(format_error(call.shown(error)), status=error.status, fields=fields)


def _reserve_for_decoding(call: Call, values: int) -> None:
    """Raises ApiError."""
    decoded_bytes = values * VALUE_BYTES
    claim = call.body_claim
    if claim is not None and decoded_bytes > claim.size and not claim.grow(decoded_bytes - claim.size):
        raise busy()


def _unknown_model(name: str) -> ApiError:
    return ApiError(404, "model_not_found", f"model: found {name[:100]!r}, expected a persona from GET /v1/models", NO)


def _explain(call: Call, turn: Turn, elapsed_s: float) -> None:
    """Respond as the proxy does to `pilotfish why`, without calling the model or storing anything."""
    if turn.caller.token is not None:
        raise forbidden("X-Pilotfish-Why is not available to user tokens")
    prompt = turn.prompt
    tokens = len(prompt.block.encode()) // BYTES_PER_TOKEN
    steps: list[dict[str, object]] = [{"step": "chat", "conversation": turn.conversation, "stored": turn.outcome(), "added_tokens": tokens}]
    if not turn.has_character:
        steps.append({"step": "left out", "character": turn.character.persona})
    if prompt.turns:
        steps.append({"step": "history", "messages": len(prompt.turns), "first": prompt.turns[0].id, "last": prompt.turns[-1].id})
    steps += [{"step": "added", "source": one.source, "text": one.line.strip()} for one in prompt.quotes]
    if prompt.pins_left_out:
        steps.append({"step": "left out", "pins": prompt.pins_left_out})
    request = {"method": "POST", "authority": call.plan.sender.head.authority.decode("latin-1"), "target": "/v1/chat/completions"}
    explanation = {"request": request, "status": 200, "outcome": "dry run", "ms": round(elapsed_s * 1000, 3), "steps": steps}
    call.answer(explanation, fields=b"X-Pilotfish-Why: 1\r\n")


async def _follow_ids(calls: PersonaCalls, caller: Caller, request: CompletionRequest) -> tuple[Caller, CompletionRequest]:
    """Replace the request's IDs of stored replies with their chat and their text. Raises ApiError."""
    translation = request.translation
    if translation.references:
        request = request.with_messages(await stored_replies.with_references(calls, caller.user, request.messages, translation.references))
    if not translation.previous_response_id:
        return caller, request
    chat, messages = await stored_replies.continue_after(calls, caller.user, translation.previous_response_id, request.messages)
    return caller._replace(conversation=chat, story=story_of(chat)), request.with_messages(messages)


class CompletionsApi:
    def __init__(
        self,
        server: ApiServer,
        routes: RouteCaller,
        pipeline: Pipeline,
        config: CompletionsConfig,
        proxy: ModelProxy,
        verify: Verifier,
        log: Logger,
        time_zone: str = "",
    ) -> None:
        self.tasks = TaskSet()
        self._server = server
        self._routes = routes
        self._pipeline = pipeline
        self._catalog = pipeline.catalog
        self._recall_bytes = config.context_tokens * BYTES_PER_TOKEN
        self._default_user = config.default_user
        self._time_zone = time_zone
        self._requires_storage = config.require_storage
        self._proxy = proxy
        self._model = ModelCaller(proxy, server.config.watch_stall)
        self._verify = verify
        self._log = log
        self._started_at = int(time.time())
        self._warn_at = 0.0
        self._shed_users: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._paced_turns = 0
        self._latest_turns: WeakValueDictionary[tuple[str, str], Turn] = WeakValueDictionary()
        server.accepts_in_batches = config.require_storage
        server.mount_through(API, self._start)

    def _start(self, endpoint: Endpoint[str], call: Call) -> None:
        # A cancelled task keeps its traceback, and with it the call.
        weak_task = weakref.ref(self.tasks.start(self._respond(endpoint, call)))

        def cancel() -> None:
            if (task := weak_task()) is not None:
                task.cancel()

        call.on_gone = cancel

    async def _respond(self, endpoint: Endpoint[str], call: Call) -> None:
        try:
            await getattr(self, endpoint.handler)(call)
        except ApiError as error:
            _fail(call, error)
        except ResponseError, TimeoutError:
            _fail(call, ApiError(502, "model_failed", "the connection to the model failed before the end of its response"))
        except Exception:
            self._log.error("completion_failed", text=traceback.format_exc())
            _fail(call, ApiError(500, "internal", "the request failed; see the agent's log"))

    def _described(self, name: str) -> dict[str, object]:
        return {"id": name, "object": "model", "created": self._started_at, "owned_by": "pilotfish"}

    async def list_models(self, call: Call) -> None:
        token = token_of(call, self._verify)
        granted = [] if token is None else list(token.grant.conversations)
        names = await self._catalog.names(await self._listed_user(call, token), granted)
        call.answer({"object": "list", "data": [self._described(name) for name in names if may_chat(token, name)]})

    async def get_model(self, call: Call) -> None:
        name = path_name(call)
        persona = name.partition("/")[0]
        token = token_of(call, self._verify)
        if not may_chat(token, persona) or await self._catalog.find(persona, await self._listed_user(call, token)) is None:
            raise _unknown_model(name)
        call.answer(self._described(name))

    async def _listed_user(self, call: Call, token: VerifiedToken | None) -> str:
        """The user whose own characters the caller may see. Empty if storage cannot confirm that the key is still valid."""
        if token is None:
            user = backend_user(call, "", self._default_user)
            return "" if "/" in user else user
        calls = PersonaCalls(self._routes, "", b"", self._server.config.timeout * PATIENCE_SHARE)
        try:
            await api_keys.refuse_revoked(calls, token.grant.user, token.issued_at if token.grant.api_key else None)
        except ApiError as error:
            if error.status == 401:
                raise
            return ""
        return token.grant.user

    async def revoke_api_keys(self, call: Call) -> None:
        user = path_name(call)
        if "/" in user:
            raise bad("user", user, "a name without a slash")
        calls = PersonaCalls(self._routes, "", b"", call.plan.timeout_s)
        call.answer({"revoked_at": await api_keys.revoke(calls, user)})

    async def refuse_other_api(self, call: Call) -> None:
        detail = "text completions are not served here: choose Chat Completions in your client, which then calls /v1/chat/completions"
        raise ApiError(404, "unsupported_api", detail, NO)

    async def create_conversation(self, call: Call) -> None:
        decode_request(call.body or b"{}", _MEMBERS, refused=("items", "metadata"))
        call.answer({"id": f"conv_{secrets.token_hex(12)}", "object": "conversation", "created_at": int(time.time()), "metadata": {}})

    async def create_response(self, call: Call) -> None:
        await self.complete(call, RESPONSES)

    async def create_message(self, call: Call) -> None:
        await self.complete(call, MESSAGES)

    async def complete(self, call: Call, codec: Codec | None = None) -> None:
        """Take a turn's five steps. See `agent.roleplay.chat.pipeline`."""
        started = time.monotonic()
        is_why = call.plan.sender.head.get(b"x-pilotfish-why") == b"1"
        turn = await self._admit(call, codec, dry_run=is_why)
        if is_why:
            await turn.begin()
            turn.assemble(turn.draft)
            _explain(call, turn, time.monotonic() - started)
            return
        await self._wait_for_previous(turn)
        request_id = secrets.token_hex(16)
        try:
            await self._store(turn)
            turn.assemble(turn.draft)
            await self._model.call(call, turn, request_id)
            turn.summarize()
        finally:
            turn.recorder.end()  # the task that has stored the question now records the reply's end
            self._proxy.annotate(request_id, turn)
            self._warn_if_unstored(turn)

    async def _store(self, turn: Turn) -> None:
        self.tasks.start(turn.store())
        await turn.wait_begun()
        may_continue_by_id = turn.request.codec is RESPONSES and not turn.request.has_earlier_turn
        if self._requires_storage or may_continue_by_id or sends_only_newest(turn.caller, turn.request):
            turn.refuse_if_unstored()
        if turn.start.shed == Shed.STORAGE and self._paced_turns < PACED_TURNS_MAX:
            await self._pace(turn.caller.user)

    async def _wait_for_previous(self, turn: Turn) -> None:
        """Let a named chat's failed request store its end, by which its retry is recognized."""
        if not turn.caller.conversation:
            return
        chat = turn.character.persona, turn.caller.conversation
        previous = self._latest_turns.get(chat)
        if previous is not None and previous.recorder.is_over():
            await previous.wait_reply_stored()
        self._latest_turns[chat] = turn

    async def _pace(self, user: str) -> None:
        """Space out a user's shed turns, whose replies would take the CPU time of the other users."""
        lock = self._shed_users.setdefault(user, asyncio.Lock())
        self._paced_turns += 1
        try:
            await lock.acquire()
        finally:
            self._paced_turns -= 1
        asyncio.get_running_loop().call_later(SHED_INTERVAL_S, lock.release)

    async def _admit(self, call: Call, codec: Codec | None, *, dry_run: bool) -> Turn:
        token = token_of(call, self._verify)
        is_large = len(call.body) > INLINE_BYTES_MAX
        _reserve_for_decoding(call, await asyncio.to_thread(count_values, call.body) if is_large else count_values(call.body))
        request = await asyncio.to_thread(parse_request, call.body, codec) if is_large else parse_request(call.body, codec)
        caller = identify(call, token, request, self._default_user, self._time_zone)
        await self._pipeline.check_plan(caller.user, caller.plan, self._server.config.timeout)
        character = await self._catalog.find(request.persona, caller.user)
        if character is None:
            raise _unknown_model(request.model)
        token_parameter = b"" if token is None else token.parameter
        calls = PersonaCalls(self._routes, character.persona, token_parameter, self._server.config.timeout)
        calls.time_zone = caller.time_zone
        caller, request = await _follow_ids(calls, caller, request)
        screened = await self._pipeline.screen(caller.user, request.messages)
        request = request.with_messages(await Refusals(calls, caller.user).without_refused(screened.messages))
        draft = draft_of(character, caller, request, self._model.window(character, caller.user, request), self._recall_bytes)
        for_owner = request_for_owner(character, caller, request, dry_run=dry_run)
        admitted = await self._pipeline.admit(character.persona, for_owner, draft, has_whole_chat=not sends_only_newest(caller, request))
        return Turn(self._pipeline, calls, caller, request, admitted, screened.texts)

    def _warn_if_unstored(self, turn: Turn) -> None:
        if turn.unstored_reason not in ("", BACKGROUND, REFUSED) and time.monotonic() >= self._warn_at:
            self._warn_at = time.monotonic() + WARNING_INTERVAL_S
            self._log.warning("completion_not_stored", reason=turn.unstored_reason)
