"""A message's payload: the whole message in a model provider's format, with its role, parts, tool calls and references to files."""

from typing import Final

from agent.chat.personas.model import MESSAGE_LENGTH_MAX, Payload
from agent.core.crdt.editor import EditError, encode_value

PAYLOAD_BYTES_MAX: Final = 1024 * 1024
_TEXT_TYPES: Final = ("text", "input_text", "output_text")


def checked_payload(payload: Payload) -> Payload:
    if len(encode_value(payload)) > PAYLOAD_BYTES_MAX:
        raise EditError("too_large", f"payload: expected at most {PAYLOAD_BYTES_MAX} bytes of JSON; refer to large files by their URLs")
    return payload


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
