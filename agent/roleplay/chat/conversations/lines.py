"""Reads stored messages as the earlier turns of a prompt."""

from typing import Any, Final

from msgspec.json import encode
from msgspec.structs import replace

from agent.roleplay.chat.conversations import forgetting, quoting
from agent.roleplay.chat.conversations.stored_message import StoredMessage
from agent.roleplay.chat.personas.context_model import Line
from agent.roleplay.chat.personas.model import Payload
from agent.roleplay.chat.scoring.fingerprints import without_reasoning

USER: Final = "user"
ASSISTANT: Final = "assistant"
TOOL: Final = "tool"
REFUSED: Final = "refused"
"""The metadata key of a message that is set aside because a provider has refused its prompt."""
ATTACHED_BYTES_MAX: Final = 1024 * 1024
"""Beyond this many bytes of later attachments, a message has only its text."""
_PART_TYPES: Final = frozenset({"text", "image_url", "input_audio", "file"})


def role_of(message: StoredMessage, user: str) -> str:
    """An import may have roles as its authors."""
    role = (message.payload or {}).get("role")
    if isinstance(role, str):
        return role
    return USER if message.author in (user, USER) else ASSISTANT


def _has_attachments(content: Any) -> bool:
    """Whether the content has more than text, in parts that a Chat Completions server knows."""
    if not isinstance(content, list):
        return False
    types = {str(part.get("type")) if isinstance(part, dict) else "" for part in content}
    return types <= _PART_TYPES and not types <= {"text"}


def _is_list_of_calls(calls: Any) -> bool:
    return isinstance(calls, list) and bool(calls) and all(isinstance(call, dict) and isinstance(call.get("id"), str) for call in calls)


def _extra_of(role: str, payload: Payload) -> Payload | None:
    if role == ASSISTANT and _is_list_of_calls(payload.get("tool_calls")):
        return {"tool_calls": payload["tool_calls"]}
    if role == TOOL and isinstance(payload.get("tool_call_id"), str):
        return {"tool_call_id": payload["tool_call_id"]}
    if role == USER and _has_attachments(payload.get("content")):
        return {"content": payload["content"]}
    return None


def line_of(message: StoredMessage, user: str) -> Line | None:
    """None for an instruction, and for a message that is empty, hidden, set aside or forgotten."""
    role = role_of(message, user)
    metadata = message.metadata or {}
    payload = message.payload or {}
    if role not in (USER, ASSISTANT, TOOL) or not isinstance(message.content, str) or metadata.get("hidden") is True:
        return None
    text = message.content
    is_set_aside = not quoting.speech_of(text, metadata) if text else bool(payload) and _hides_text(payload)
    if is_set_aside:
        return None
    if role == ASSISTANT:
        text = without_reasoning(text)
    extra = _extra_of(role, payload) if payload else None
    if extra is None and (role == TOOL or not text.strip()):
        return None
    return Line(message.id, message.author, role, text, message.author_name or "", extra)


def question_of(message: StoredMessage, user: str) -> Line | None:
    """The line that a turn answers. The user may try a refused message again."""
    is_refused = (message.metadata or {}).get(REFUSED) is True
    return line_of(replace(message, metadata={}) if is_refused else message, user)


def _hides_text(payload: Payload) -> bool:
    return forgetting.DELETED_TEXT in payload or bool(forgetting.hidden_text(payload))


def latest_lines(messages: list[StoredMessage], user: str, wanted_bytes: int) -> list[Line]:
    """The last lines, oldest first, until they exceed this size. Longer texts keep only their end."""
    lines = []
    size = attached_bytes = 0
    for message in reversed(messages):
        if size > wanted_bytes:
            break
        if (line := line_of(message, user)) is None:
            continue
        if line.extra is not None and "content" in line.extra:
            attached_bytes += len(encode(line.extra))
            line = line if attached_bytes <= ATTACHED_BYTES_MAX else replace(line, extra=None)
        if len(line.text) > wanted_bytes:
            line = replace(line, text=line.text[-wanted_bytes - 1 :])
        if line.text or line.extra:
            size += len(line.text.encode())
            lines.append(line)
    return lines[::-1]
