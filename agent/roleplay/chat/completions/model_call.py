"""Calls the model for a turn. A request that works without this agent must work through it.

If the model refuses something that the agent has added, the call is repeated without it, and later calls leave it out. A chat that is too
long even then loses its oldest turns. Only a refusal is repeated, which has produced no tokens. For a refusal of its
content, see `refusals`.
"""

import re
import time
from collections.abc import Callable
from typing import Final, NamedTuple
from urllib.parse import quote

from cachetools import FIFOCache
from msgspec.json import encode

from agent.roleplay.chat.characters.catalog import Character
from agent.roleplay.chat.completions import relay
from agent.roleplay.chat.completions.request import CompletionRequest
from agent.roleplay.chat.completions.turn import Turn
from agent.roleplay.chat.model_server import ChatCall, ModelServer
from agent.roleplay.chat.pipeline import provider_errors
from agent.roleplay.chat.prompts.assemble import Draft
from agent.roleplay.chat.prompts.window import BYTES_PER_TOKEN, Window
from agent.roleplay.chat.turns.model import BACKGROUND
from agent.runtime.api.call import Call

USER_FIELDS: Final = ("user", "safety_identifier")
CUT_SHORT_SHARE: Final = 0.9
"""A reply that ends for its length before this share of `max_tokens` has run out of context."""
GUESSED_SHARE: Final = 0.6
"""Of a prompt that was too long: what the next attempt keeps if the error has no numbers."""
REFUSALS_MAX: Final = 5
_INVALID: Final = (400, 413, 422)
_ERROR_FIRST: Final = re.compile(rb'\s*(?:event: ?error\s|error:|(?:data:)?\s*\{\s*"error"\s*:\s*["{])')
_USER_FIELD: Final = re.compile(rb"""["'`](?:user|safety_identifier)\\?["'`]|: (?:user|safety_identifier)\b""")
_UNKNOWN_FIELD: Final = re.compile(rb"extra|unknown|unrecognized|unsupported|not (?:permitted|allowed|supported)", re.IGNORECASE)
USERS_MAX: Final = 100_000
LIFETIME_S: Final = 3600.0
"""After this long a limit is tried again, since the model behind the name may have changed."""
MARGIN: Final = 0.97
TOKENS_MIN: Final = 256
"""Smaller numbers in an error are no context size."""
ERROR_BYTES_MAX: Final = 4096
_OVERFLOW: Final = re.compile(
    rb"context[ _](?:length|size|window|limit)|too (?:long|large|many tokens)|maximum[^.]{0,40}tokens|token limit", re.IGNORECASE
)
_LIMIT: Final = re.compile(
    rb'(?:n_ctx\W+|context (?:length|size|window)[^\d",]{0,24}|maximum of |tokens allowed \(|tokens > |limit of )(\d{3,8})',
    re.IGNORECASE,
)
_REQUESTED: Final = re.compile(
    rb"(?:n_prompt_tokens\W+|requested (?:about )?|resulted in |request (?:has |\()|too long: |token count \(|, but )(\d{3,8})",
    re.IGNORECASE,
)


def mentions_overflow(error: bytes) -> bool:
    return _OVERFLOW.search(error, 0, ERROR_BYTES_MAX) is not None


def estimate(error: bytes, refused_bytes: int, reply_tokens: int) -> int:
    """The size that should fit, by the numbers in a model's error. 0 if it has none.

    Some servers count the reply among the requested tokens. The others would cut it short, so it gets its room in any case.
    """
    limit = _LIMIT.search(error, 0, ERROR_BYTES_MAX)
    requested = _REQUESTED.search(error, 0, ERROR_BYTES_MAX)
    if limit is None or requested is None or not TOKENS_MIN <= int(limit[1]) <= int(requested[1]):
        return 0
    room = int(limit[1]) - min(max(reply_tokens, TOKENS_MIN), int(limit[1]) // 2)
    return int(refused_bytes * MARGIN * room / int(requested[1]))


class Limit(NamedTuple):
    size: int
    makes_room: bool = False
    """The client's own turns were too many."""


class ContextLimits:
    """Learns how large a prompt each user's model accepts, so that a chat's requests do not fail twice.

    Sizes are bytes of text. The number of bytes per token depends on the language, so each user has their own limit.
    """

    def __init__(self) -> None:
        self._limits: FIFOCache[tuple[str, str], tuple[Limit, float]] = FIFOCache(USERS_MAX)
        """By user and model, with the time at which it was learned."""

    def get(self, user: str, model: str, now: float) -> Limit | None:
        limit, learned_at = self._limits.get((user, model), (None, -float("inf")))
        return limit if now < learned_at + LIFETIME_S else None

    def set(self, user: str, model: str, limit: Limit, now: float) -> None:
        self._limits[user, model] = limit, now


class ModelProxy(NamedTuple):
    """The way to the model through this agent's egress listener."""

    server: ModelServer
    annotate: Callable[[str, Turn], None]
    """Adds a turn to the explanation of the finished request with this ID."""


class ModelCaller:
    def __init__(self, proxy: ModelProxy, stall_s: float) -> None:
        self._proxy = proxy
        self._stall_s = stall_s
        self._limits = ContextLimits()
        self._refusing_user: set[str] = set()
        """The models that refuse the field `user`, as Mistral's do. Clients send it for this agent."""

    def window(self, character: Character, user: str, request: CompletionRequest) -> Window:
        """The character's window, within the limit that the user's earlier calls have met."""
        window = Window.of(character.window_tokens, request.max_tokens, makes_room=character.makes_room)
        if window.limit_bytes is not None:
            window = window.within(max(window.limit_bytes - len(request.fields.get("tools", b"")), 1))
        limit = self._limits.get(user, character.model, time.monotonic())
        return window if limit is None else window.within(limit.size)._replace(makes_room=window.makes_room or limit.makes_room)

    async def call(self, call: Call, turn: Turn, request_id: str) -> None:
        """Relays the response. Raises ResponseError or TimeoutError."""
        attempt = _Attempt(turn, refuses_user=turn.character.model in self._refusing_user)
        # The client's headers stay here: they hold its key, and could select another user's rate limit.
        headers = {"X-Request-Id": request_id, "X-User-Id": quote(turn.caller.user, safe="@")}
        output = turn.recorder.output
        while True:
            chat = ChatCall(output.parser, turn.screened_texts, output.read_usage_event if attempt.asks_for_usage else None)
            turn.may_cost = True
            async with self._proxy.server.post(turn.character.model, attempt.body(), headers, chat) as response:
                status = response.head.status
                turn.may_cost = status == 200
                may_stream = turn.request.is_streamed or turn.request.codec is None
                is_stream = status == 200 and may_stream and await relay.has_events(response)
                body = await (relay.read_start(response, turn) if is_stream else response.read())
                is_error_in_success = status == 200 and _ERROR_FIRST.match(body) is not None
                if provider_errors.refuses_content(400 if is_error_in_success else status, body):
                    if await attempt.try_without_recall():
                        continue
                    turn.is_refused, turn.may_cost = True, False
                elif not relay.is_from_proxy(response.head) and attempt.adjust(status, body):
                    continue
                elif status == 200:
                    self._remember(attempt)
                if is_stream:
                    await relay.relay_events(call, response, turn, request_id, self._stall_s)
                else:
                    await relay.relay_body(call, response.head, body, turn, request_id)
                break
        self._note_short_reply(turn)

    def _remember(self, attempt: _Attempt) -> None:
        turn = attempt.turn
        if attempt.refuses_user:
            self._refusing_user.add(turn.character.model)
        if attempt.has_overflowed and turn.draft.window.limit_bytes is not None:
            self._learn(turn, turn.draft.window.limit_bytes)

    def _learn(self, turn: Turn, size: int) -> None:
        self._limits.set(turn.caller.user, turn.character.model, Limit(size, turn.draft.window.makes_room), time.monotonic())

    def _note_short_reply(self, turn: Turn) -> None:
        """llama.cpp accepts a prompt that leaves no room for the reply. That reply has been paid for, but the next gets its room."""
        output = turn.recorder.output
        allowed = turn.request.max_tokens
        prompt = turn.prompt
        has_additions = prompt.quotes or prompt.turns or turn.draft.window.makes_room
        if not has_additions or output.metadata.get("finish_reason") != "length" or output.token_count is None:
            return
        if output.token_count < (CUT_SHORT_SHARE * allowed or TOKENS_MIN):
            missing_bytes = ((allowed or 2 * TOKENS_MIN) - output.token_count) * BYTES_PER_TOKEN
            self._learn(turn, int(max(prompt.size - missing_bytes, prompt.size // 2) * MARGIN))


class _Attempt:
    """The request to the model, which each refusal may change."""

    def __init__(self, turn: Turn, *, refuses_user: bool) -> None:
        self.turn = turn
        self.refuses_user = refuses_user
        self.asks_for_usage = True
        self.has_overflowed = False
        """It was refused for its size, and not for its content or some other reason."""
        self._refusals = 0

    def body(self) -> bytes:
        turn = self.turn
        fields = {name: value for name, value in turn.request.fields.items() if not (self.refuses_user and name in USER_FIELDS)}
        return encode({**fields, "model": turn.character.model, "messages": turn.prompt.messages})

    async def try_without_recall(self) -> bool:
        """After a refusal of the prompt's content. Returns whether to call again without the block, or next without the stored turns."""
        turn = self.turn
        refused = turn.prompt
        if not (refused.quotes or refused.turns) or not await turn.refusals.may_blame_recall(turn.request.messages):
            return False
        turn.suspects_recall = True
        window = turn.draft.window if refused.quotes else turn.draft.window._replace(history_bytes=0)
        turn.assemble(turn.draft._replace(is_plain=True, window=window))
        return turn.prompt.messages != refused.messages

    def adjust(self, status: int, error: bytes) -> bool:
        """Returns whether another attempt may succeed. Some servers report an overflow with the status 200, as their first event."""
        if status == 200 and _ERROR_FIRST.match(error) and mentions_overflow(error):
            status = 400
        if status in _INVALID and self._is_about_user_field(error):
            self.refuses_user = True
            return True
        if status in _INVALID and (request := self.turn.request.after_refusal(error)) is not None:
            self.turn.request = request
            return True
        if status in _INVALID and self.asks_for_usage and b"stream_options" in error:
            self.asks_for_usage = False
            return True
        is_overflow = status == 413 or mentions_overflow(error)
        may_be_about_prompt = status in _INVALID or (status >= 500 and is_overflow)
        self._refusals += 1
        if not may_be_about_prompt or self._refusals > REFUSALS_MAX:
            return False
        turn = self.turn
        draft, refused = turn.draft, turn.prompt
        turn.assemble(self._smaller(error) if is_overflow else draft._replace(is_plain=True))
        if turn.prompt.messages == refused.messages:
            turn.assemble(draft)
            return False
        self.has_overflowed |= is_overflow
        return True

    def _is_about_user_field(self, error: bytes) -> bool:
        has_field = not self.refuses_user and any(name in self.turn.request.fields for name in USER_FIELDS)
        return has_field and bool(_USER_FIELD.search(error) and _UNKNOWN_FIELD.search(error))

    def _smaller(self, error: bytes) -> Draft:
        """A client's transcript first gets the block that should fit, and then none. Only then does it lose turns of its own."""
        turn = self.turn
        draft, prompt = turn.draft, turn.prompt
        estimated_bytes = estimate(error, prompt.size, turn.request.max_tokens)
        if prompt.quotes and not prompt.turns:
            bare_bytes = int((prompt.size - len(prompt.block.encode())) * MARGIN)
            if self.has_overflowed:
                return draft._replace(window=draft.window.within(bare_bytes), is_plain=True)
            return draft._replace(window=draft.window.within(estimated_bytes or bare_bytes))
        window = draft.window.within(estimated_bytes or int(prompt.size * GUESSED_SHARE))
        is_transcript = not prompt.turns and turn.unstored_reason != BACKGROUND and turn.request.has_earlier_turn
        return draft._replace(window=window._replace(makes_room=True), is_plain=False) if is_transcript else draft._replace(window=window)
