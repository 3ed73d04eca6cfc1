"""A message's payload: the whole message in a model provider's format, with its role, parts, tool calls and references to files."""

from typing import Final

from msgspec.json import encode

from agent.chat.personas.model import MESSAGE_LENGTH_MAX, Payload
from agent.core.crdt.editor import EditError, encode_value
from agent.runtime.api.errors import bad

PAYLOAD_BYTES_MAX: Final = 1024 * 1024
_TEXT_TYPES: Final = ("text", "input_text", "output_text")


def checked_payload(payload: Payload) -> Payload:
    if len(encode_value(payload)) > PAYLOAD_BYTES_MAX:
        raise EditError("too_large", f"payload: expected at most {PAYLOAD_BYTES_MAX} bytes of JSON; refer to large files by their URLs")
    return payload


def check_messages(payloads: list[Payload]) -> None:
    """Check the roles and contents of a prompt in OpenAI's format. Raises ApiError (400)."""
    for place, payload in enumerate(payloads):
        if not isinstance(payload.get("role"), str):
            raise bad(f"messages[{place}].role", payload.get("role"), "a role such as user or assistant")
        if not isinstance(payload.get("content"), str | list | None):
            raise bad(f"messages[{place}].content", payload["content"], "text or a list of parts")


def storable_payload(payload: Payload, text: str) -> Payload | None:
    """None if the text says it all. Of a payload that is too large, such as with a photo, only the role and IDs stay."""
    if payload["role"] in ("user", "assistant") and payload == {"role": payload["role"], "content": text}:
        return None
    if len(encode(payload)) <= PAYLOAD_BYTES_MAX:
        return payload
    kept = {name: value for name, value in payload.items() if name in ("role", "name", "tool_call_id", "tool_calls")}
    return {**kept, "truncated": True}


def text_of(payload: Payload) -> str:
    """What a reader sees of the message, without its reasoning and tool calls."""
    parts = payload.get("parts") or payload.get("content")
    if isinstance(parts, dict):  # as in an export from ChatGPT
        parts = parts.get("parts")
    if not isinstance(parts, list):
        parts = [parts]
    texts = map(_text_of_part, parts)
    return "\n".join(filter(None, texts))[:MESSAGE_LENGTH_MAX]


def _text_of_part(part: object) -> str:
    if isinstance(part, dict) and part.get("type", "text") in _TEXT_TYPES:
        part = part.get("text")
    return part if isinstance(part, str) else ""
