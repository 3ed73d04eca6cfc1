"""Turns a chat's stored lines into the messages of a prompt."""

from collections.abc import Iterator, Sequence
from itertools import accumulate, chain, takewhile
from typing import Final, NamedTuple

from msgspec.json import encode
from msgspec.structs import replace

from agent.roleplay.chat.conversations.lines import ASSISTANT, TOOL, USER
from agent.roleplay.chat.personas.context_model import Line
from agent.roleplay.chat.personas.model import Payload
from agent.roleplay.chat.prompts import window
from agent.roleplay.chat.prompts.quotes import one_line, plain_name

MESSAGE_BYTES: Final = 16
"""What a chat template adds to each message."""
ATTACHMENT_BYTES: Final = 3000
"""A photo takes about 1,000 tokens."""
BEGINNING: Final[Payload] = {"role": USER, "content": "(The scene begins.)"}
GO_ON: Final[Payload] = {"role": USER, "content": "(Go on.)"}
"""Many chat templates need a user's message at both ends."""


class Cast(NamedTuple):
    """Who speaks in a conversation."""

    user: str
    speaker: str
    """The persona that replies."""
    speaker_name: str
    is_group: bool
    """The conversation is shared, or another persona holds it."""

    def is_speakers(self, line: Line) -> bool:
        """In a chat of two, a backend may have given the persona's lines any author."""
        if self.is_group or line.role != ASSISTANT:
            return line.author == self.speaker and line.role != USER
        return line.author == self.speaker or line.author_name in ("", self.speaker_name)

    def message_of(self, line: Line) -> Payload:
        """The other characters' lines have the user's role, so that the model does not take them for its own."""
        if self.is_speakers(line) or (line.role == TOOL and not self.is_group):
            return {"role": line.role, "content": line.text or None if line.role == ASSISTANT else line.text, **(line.extra or {})}
        if line.role == USER and not self.is_group:
            return {"role": USER, "content": line.text, **(line.extra or {})}
        text = f"{plain_name(line.author_name) or plain_name(line.author)}: {one_line(line.text)}"
        attached = [part for part in (line.extra or {}).get("content", ()) if part["type"] != "text"]
        return {"role": USER, "content": [{"type": "text", "text": text}, *attached] if attached else text}

    def hears(self, line: Line) -> bool:
        """Another character's tools are its own."""
        return not self.is_group or self.is_speakers(line) or (line.role != TOOL and bool(line.text or line.role == USER))


def size_of(line: Line) -> int:
    size = MESSAGE_BYTES + len(line.text.encode()) + len(line.author_name.encode())
    if line.extra is None:
        return size
    if "content" in line.extra:
        return size + ATTACHMENT_BYTES * sum(part["type"] != "text" for part in line.extra["content"])
    return size + len(encode(line.extra))


def latest(lines: list[Line], room_bytes: int, cast: Cast) -> list[Line]:
    """The last lines that fit. They start with a user's if they can, and the very last one is cut to its end if it must be."""
    totals = list(accumulate(map(size_of, reversed(lines))))[::-1]
    if not lines or totals[0] <= room_bytes:
        return lines
    fitting = [place for place, total in enumerate(totals) if total <= room_bytes]
    if not fitting:
        return _end_of(lines[-1], room_bytes)
    starts = [place for place in fitting if lines[place].role != TOOL and not cast.is_speakers(lines[place])]
    early = [place for place in starts if totals[place] >= room_bytes * (1 - window.STEP_SHARE)]
    if early:
        return lines[window.steady_start(early, [lines[place].id for place in early]) :]
    return lines[(starts or fitting)[0] :]


def _end_of(line: Line, room_bytes: int) -> list[Line]:
    kept = line if line.extra is None or "content" not in line.extra else replace(line, extra=None)
    excess = size_of(kept) - room_bytes
    if excess <= 0:
        return [kept] if kept.text else []
    text = kept.text.encode()[excess + len("…".encode()) :].decode(errors="ignore")
    return [replace(kept, text=f"…{text}")] if text else []


def _with_whole_calls(stored: list[Payload], following: Sequence[Payload]) -> Iterator[Payload]:
    """Servers refuse a tool call without its result, and a result without its call."""
    open_calls: set[str] = set()
    for place, message in enumerate(stored):
        if message["role"] == TOOL:
            if message["tool_call_id"] in open_calls:
                open_calls.remove(message["tool_call_id"])
                yield message
            continue
        open_calls = {call["id"] for call in message.get("tool_calls", ())}
        results = takewhile(lambda one: one["role"] == TOOL, chain(stored[place + 1 :], following)) if open_calls else ()
        if open_calls <= {str(one.get("tool_call_id")) for one in results}:
            yield message
            continue
        open_calls = set()
        if message["content"]:
            yield {"role": ASSISTANT, "content": message["content"]}


def _parts(message: Payload) -> list[object]:
    content = message["content"]
    return content if isinstance(content, list) else [{"type": "text", "text": content}]


def joined(first: Payload, second: Payload) -> Payload | None:
    """One message for two of the same role, which many chat templates refuse in a row. None if they differ."""
    if first["role"] != second["role"] or first["role"] == TOOL or "tool_calls" in first or not second.get("content"):
        return None
    if isinstance(first["content"], str) and isinstance(second["content"], str):
        return {**second, "content": f"{first['content']}\n{second['content']}"}
    return {**second, "content": _parts(first) + _parts(second)}


def messages_of(lines: list[Line], cast: Cast, following: Sequence[Payload]) -> list[Payload]:
    """The messages that go before the caller's own, `following`."""
    messages: list[Payload] = []
    for message in _with_whole_calls(list(map(cast.message_of, lines)), following):
        if messages and (both := joined(messages[-1], message)):
            messages[-1] = both
        else:
            messages.append(message)
    return [BEGINNING, *messages] if messages and messages[0]["role"] == ASSISTANT else messages
