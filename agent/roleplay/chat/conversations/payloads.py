"""A message's payload: the whole message in a model provider's format, with its role, parts, tool calls and references to files."""

from typing import Final
from zlib import crc32

from msgspec.json import encode

from agent.documents.crdt.editor import EditError, encode_value
from agent.roleplay.chat.personas.model import MESSAGE_LENGTH_MAX, Payload
from agent.runtime.api.errors import bad

PAYLOAD_BYTES_MAX: Final = 1024 * 1024
_ATTACHMENTS: Final = "attachments_crc32"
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
    if checksum := attachments_checksum(payload):
        kept[_ATTACHMENTS] = checksum
    return {**kept, "truncated": True}


def attachments_checksum(payload: Payload) -> object:
    """Identify a message's photos, recordings and files. Returns None if it has none."""
    content = payload.get("content")
    parts = [part for part in content if isinstance(part, dict)] if isinstance(content, list) else []
    attached = [part for part in parts if part.get("type", "text") not in _TEXT_TYPES]
    return crc32(encode(attached, order="sorted")) if attached else payload.get(_ATTACHMENTS)


def checksum_as_text(payload: Payload) -> str:
    """Identify a message without text by its attachments or tool calls. Return "" if it has none."""
    calls = payload.get("tool_calls")
    if calls and isinstance(calls, list):
        known = [(call.get("id"), call.get("function")) for call in calls if isinstance(call, dict)]
        return str(crc32(encode(known, order="sorted")))
    return str(attachments_checksum(payload) or "")


def is_other_message(sent: Payload, stored: Payload) -> bool:
    """Tell whether a user's message with a stored one's text has another speaker or attachment."""
    if sent.get("role") != "user":
        return False
    if "name" in sent and "name" in stored and sent["name"] != stored["name"]:
        return True
    return attachments_checksum(sent) not in (None, attachments_checksum(stored))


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
