"""Reads a chat completions request. Whatever the endpoint does not change stays raw, so the model receives it as it was sent."""

from typing import Annotated, Any, Final, NamedTuple

from msgspec import Meta, MsgspecError, Raw, Struct
from msgspec.json import decode

from agent.chat.conversations.payloads import text_of
from agent.chat.search.context_model import TRANSCRIPT_MESSAGES_MAX
from agent.chat.search.fingerprints import comparable, fingerprint
from agent.runtime.api.errors import NO, ApiError, bad

USER: Final = "user"
ASSISTANT: Final = "assistant"
INSTRUCTION_ROLES: Final = ("system", "developer")


class Identity(NamedTuple):
    """Equal for a stored message and the client's copy."""

    role: str
    text: str
    tool_calls: tuple[str, ...]


def identity_of(role: str, text: str, payload: dict[str, Any] | None) -> Identity:
    calls = (payload or {}).get("tool_calls")
    call_ids = [str(call.get("id")) for call in calls if isinstance(call, dict)] if isinstance(calls, list) else []
    return Identity(role, comparable(text), tuple(call_ids))


class SentMessage(NamedTuple):
    place: int
    """Its index in the request's `messages`."""
    role: str
    text: str
    payload: dict[str, Any]
    identity: Identity
    fingerprint: int


class _Known(Struct):
    model: str
    messages: Annotated[list[dict[str, Any]], Meta(min_length=1, max_length=TRANSCRIPT_MESSAGES_MAX)]
    stream: bool | None = None
    user: str | None = None
    safety_identifier: str | None = None


class CompletionRequest(NamedTuple):
    model: str
    user: str
    is_streamed: bool
    fields: dict[str, Raw]
    instructions: list[SentMessage]
    transcript: list[SentMessage]
    """The other messages, except `prefill`."""
    prefill: SentMessage | None
    """A last message of the assistant, which the model continues."""

    @property
    def question(self) -> SentMessage | None:
        """The user's last message."""
        return next((message for message in reversed(self.transcript) if message.role == USER), None)


def parse_request(body: bytes) -> CompletionRequest:
    """Raises ApiError (400)."""
    try:
        known = decode(body, type=_Known)
        fields = decode(body, type=dict[str, Raw])
    except (MsgspecError, ValueError, RecursionError) as error:
        raise ApiError(400, "bad_request", f"body: {error}", NO) from None
    messages = [_read_message(place, payload) for place, payload in enumerate(known.messages)]
    prefill = messages.pop() if messages[-1].role == ASSISTANT else None
    instructions = [message for message in messages if message.role in INSTRUCTION_ROLES]
    transcript = [message for message in messages if message.role not in INSTRUCTION_ROLES]
    user = known.user or known.safety_identifier or ""
    return CompletionRequest(known.model, user, bool(known.stream), fields, instructions, transcript, prefill)


def _read_message(place: int, payload: dict[str, Any]) -> SentMessage:
    role = payload.get("role")
    if not isinstance(role, str):
        raise bad(f"messages[{place}].role", role, "a role such as user or assistant")
    if not isinstance(payload.get("content"), str | list | None):
        raise bad(f"messages[{place}].content", payload["content"], "text or a list of parts")
    text = text_of(payload)
    return SentMessage(place, role, text, payload, identity_of(role, text, payload), fingerprint(text))
