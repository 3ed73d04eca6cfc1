"""Reads a request as one for a chat completion.

Whatever the endpoint does not change stays raw, so the model receives it as it was sent.
"""

from itertools import dropwhile
from operator import itemgetter
from typing import Annotated, Any, Final, NamedTuple

from msgspec import Meta, MsgspecError, Raw, Struct
from msgspec.json import decode, encode

from agent.core import json_depth
from agent.roleplay.chat.completions.formats.codecs import Codec
from agent.roleplay.chat.completions.formats.translation import Translation
from agent.roleplay.chat.conversations.payloads import check_messages
from agent.roleplay.chat.personas.context_model import TRANSCRIPT_MESSAGES_MAX
from agent.roleplay.chat.transcripts.messages import ASSISTANT, USER
from agent.roleplay.chat.transcripts.roles import INSTRUCTION_ROLES
from agent.runtime.api.errors import NO, ApiError, bad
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
    """Empty once `messages` differ from those that were sent."""
    codec: Codec | None = None
    translation: Translation = Translation([], {})
    """Both are set for a request in another format."""

    def with_messages(self, messages: list[dict[str, Any]]) -> CompletionRequest:
        """Raises ApiError (400)."""
        if messages is self.messages:
            return self
        if not 0 < len(messages) <= TRANSCRIPT_MESSAGES_MAX:
            raise bad("messages", len(messages), f"1 to {TRANSCRIPT_MESSAGES_MAX} of them")
        return self._replace(messages=messages, raw_messages=[], fields=self.fields | {"messages": Raw(encode(messages))})

    def after_refusal(self, error: bytes) -> CompletionRequest | None:
        """Return the request without a member that the translation has chosen and the model's error names, if there is one."""
        fields = dict(self.fields)
        if b"stream_options" in error:
            fields.pop("stream_options", None)
        if b"max_completion_tokens" in error and b"nsupported" in error and "max_tokens" in fields:
            fields["max_completion_tokens"] = fields.pop("max_tokens")
        return self._replace(fields=fields) if self.codec is not None and fields.keys() != self.fields.keys() else None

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


def parse_request(body: bytes, codec: Codec | None = None) -> CompletionRequest:
    """Half of a surrogate pair, as from a client that has cut an emoji, becomes U+FFFD. Raises ApiError (400)."""
    if b"\\ud" in body or b"\\uD" in body:
        body = well_formed(body)
    try:
        json_depth.check_body_depth(body)
        if codec is not None:
            return _translated(codec, codec.read(body))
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


def _translated(codec: Codec, translation: Translation) -> CompletionRequest:
    """The messages, which are most of a request, are not decoded again."""
    request = parse_request(encode(translation.options | {"messages": [{"role": USER}]}))
    if request.is_streamed:  # both formats always report it
        request.fields["stream_options"] = Raw(b'{"include_usage":true}')
    return request.with_messages(translation.messages)._replace(codec=codec, translation=translation)
