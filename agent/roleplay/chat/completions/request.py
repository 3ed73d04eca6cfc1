"""Reads a chat completions request. Whatever the endpoint does not change stays raw, so the model receives it as it was sent."""

from itertools import dropwhile
from operator import itemgetter
from typing import Annotated, Any, Final, NamedTuple

from msgspec import Meta, MsgspecError, Raw, Struct
from msgspec.json import decode

from agent.core import json_depth
from agent.roleplay.chat.conversations.payloads import check_messages
from agent.roleplay.chat.personas.context_model import TRANSCRIPT_MESSAGES_MAX
from agent.roleplay.chat.transcripts.messages import ASSISTANT, USER
from agent.roleplay.chat.transcripts.roles import INSTRUCTION_ROLES
from agent.runtime.api.errors import NO, ApiError
from agent.runtime.api.typed import well_formed

VALUES_MAX: Final = 400_000
"""Twenty for each message of the longest transcript."""
FEW_VALUES: Final = 5000
VALUE_BYTES: Final = 50
"""What a decoded value counts in the byte budget, which allows for four times as much. Its JSON may take only two bytes."""


class _Known(Struct):
    model: str
    messages: Annotated[list[dict[str, Any]], Meta(min_length=1, max_length=TRANSCRIPT_MESSAGES_MAX)]
    stream: bool | None = None
    user: str | None = None
    safety_identifier: str | None = None
    max_tokens: Any = None
    max_completion_tokens: Any = None


class CompletionRequest(NamedTuple):
    model: str
    """`PERSONA`, or `PERSONA/STORY`."""
    user: str
    is_streamed: bool
    max_tokens: int
    """Of the reply. 0 if the request sets no limit."""
    fields: dict[str, Raw]
    messages: list[dict[str, Any]]
    raw_messages: list[Raw]

    @property
    def persona(self) -> str:
        return self.model.partition("/")[0]

    @property
    def has_instructions(self) -> bool:
        return not set(map(itemgetter("role"), self.messages)).isdisjoint(INSTRUCTION_ROLES)

    @property
    def is_lone_message(self) -> bool:
        return sum(message["role"] not in INSTRUCTION_ROLES for message in self.messages) == 1

    @property
    def has_earlier_turn(self) -> bool:
        """Whether a question and its reply precede the newest question."""
        roles = map(itemgetter("role"), self.messages)
        from_question = dropwhile(lambda role: role != USER, roles)
        from_reply = dropwhile(lambda role: role != ASSISTANT, from_question)
        return USER in from_reply


def count_values(body: bytes) -> int:
    """About how many objects decoding would create, without creating them. Raises ApiError (413).

    Returns 0 if they would take little memory beside the body itself.
    """
    if sum(map(body.count, b"[{,")) <= min(max(len(body) // VALUE_BYTES, FEW_VALUES), VALUES_MAX):
        return 0
    if (count := json_depth.count_values(body, VALUES_MAX)) > VALUES_MAX:
        raise ApiError(413, "too_large", f"body: expected at most {VALUES_MAX} JSON values", NO)
    return count


def parse_request(body: bytes) -> CompletionRequest:
    """Half of a surrogate pair, as from a client that has cut an emoji, becomes U+FFFD. Raises ApiError (400)."""
    if b"\\ud" in body or b"\\uD" in body:
        body = well_formed(body)
    try:
        json_depth.check_body_depth(body)
        known = decode(body, type=_Known)
        fields = decode(body, type=dict[str, Raw])
    except (MsgspecError, ValueError, RecursionError) as error:
        raise ApiError(400, "bad_request", f"body: {error}", NO) from None
    check_messages(known.messages)
    user = known.user or known.safety_identifier or ""
    limit = known.max_completion_tokens or known.max_tokens
    max_tokens = max(limit, 0) if isinstance(limit, int) else 0
    raw_messages = decode(fields["messages"], type=list[Raw])
    return CompletionRequest(known.model, user, bool(known.stream), max_tokens, fields, known.messages, raw_messages)
