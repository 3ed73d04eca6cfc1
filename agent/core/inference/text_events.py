"""Parses many events of a chat completions stream in one call, if they hold only text."""

from typing import Final, Literal

from msgspec import MsgspecError, Raw, Struct
from msgspec.json import Decoder


class _Delta(Struct, forbid_unknown_fields=True, gc=False):
    content: Raw
    role: str | None = None
    reasoning_content: None = None
    reasoning: None = None
    refusal: None = None
    tool_calls: None = None


class _Choice(Struct, gc=False):
    delta: _Delta
    index: Literal[0] = 0
    finish_reason: None = None


class _Event(Struct, gc=False):
    choices: tuple[_Choice]
    usage: None = None
    timings: None = None
    error: None = None


_decode_events: Final = Decoder(_Event).decode_lines


def texts_of(events: bytes) -> list[bytes] | None:
    """Return each event's text as a JSON string, with its quotes.

    Returns None unless all the events are whole, and only add text to the first choice.
    """
    events = events.replace(b"\r\n", b"\n")
    if not (events.startswith(b"data:") and events.endswith(b"\n\n")):
        return None
    try:
        decoded = _decode_events(events.removeprefix(b"data:").replace(b"\n\ndata:", b"\n"))
    except (MsgspecError, ValueError, RecursionError):
        return None
    contents = [bytes(event.choices[0].delta.content) for event in decoded]
    texts = [content for content in contents if content.startswith(b'"')]
    return texts if len(texts) == len(contents) else None
