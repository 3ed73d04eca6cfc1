"""Rewrites the text and reasoning of a model's response, in OpenAI's, Anthropic's and Gemini's formats. Tool calls are left alone.

A stream may cut a word anywhere. So the end of a piece is held back while the plugin is undecided about it, and joins the next piece of the
same field. If the stream turns to something else instead, the held text goes first, in an event shaped like the one that it came in.
"""

import json
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

from agent.hooks import Event, ResponseFilter, ResponseView
from agent.hooks.events import ServerSentEvents
from agent.hooks.prompt_text import to_json

HELD_CHARACTERS_MAX: Final = 4096
_TEXTS: Final = frozenset(
    {"content", "text", "output_text", "refusal", "transcript", "reasoning", "reasoning_content", "thinking", "summary"}
)
_WHOLE: Final = frozenset({"response", "item", "part", "interaction", "step", "content_block", "message"})
"""In a stream, these members hold finished text, which deltas may have sent already."""
_WRAPPERS: Final = _WHOLE | {"data", "choices", "candidates", "output", "steps", "delta", "parts", "reasoning_details", "audio"}
_TEXT_DELTAS: Final = ("text.delta", "refusal.delta", "transcript.delta")
_TOKEN_LISTS: Final = ("logprobs", "logprobsResult")
"""These repeat the text."""
_POSITION: Final = frozenset({"type", "event_type", "index", "item_id", "output_index", "content_index", "summary_index", "thought"})
_ENVELOPE: Final = _POSITION | {"id", "object", "created", "model", "sequence_number", "format", "responseId", "modelVersion"}
"""The members that an event for held text repeats."""

Document = dict[str, Any]
Path = tuple[tuple[Document, str], ...]
"""The objects around a text, from the outermost, each with the key that leads on."""


class _Field(NamedTuple):
    """A text that a stream sends in pieces."""

    choice: str
    name: str


class _Held(NamedTuple):
    text: str
    path: Path
    event_name: str


def _paths(value: Any, outer: Path = ()) -> Iterator[Path]:
    """Find the texts that are not empty, and drop the token lists beside them."""
    if isinstance(value, list):
        for item in value:
            yield from _paths(item, outer)
    if not isinstance(value, dict):
        return
    for key in _TOKEN_LISTS:
        if value.get(key):
            value[key] = [] if isinstance(value[key], list) else None
    for key, member in value.items():
        if not isinstance(member, str):
            if member and (key in _TEXTS or key in _WRAPPERS):
                yield from _paths(member, (*outer, (value, key)))
        elif member and (key in _TEXTS or (key == "delta" and str(value.get("type")).endswith(_TEXT_DELTAS))):
            yield (*outer, (value, key))


def _is_piece(path: Path) -> bool:
    event, _ = path[0]
    return not str(event.get("type")).endswith(".done") and not any(key in _WHOLE for _, key in path)


def _choices(event: Document) -> list[Document] | None:
    """Returns None for the formats that have typed events and one choice."""
    choices = event.get("choices", event.get("candidates"))
    return [choice for choice in choices if isinstance(choice, dict)] if isinstance(choices, list) else None


def _index(choice: Document) -> str:
    return str(choice.get("index") or 0)


def _field(path: Path) -> _Field:
    """A reply's text is one field, whether it comes as a string or in parts."""
    event, first = path[0]
    if first not in ("choices", "candidates") or len(path) < 2:
        return _Field("", repr([event.get(key) for key in sorted(_POSITION)]))
    names = [key for _, key in path[1:] if key not in ("delta", "content", "parts", "text")]
    holder, _ = path[-1]
    return _Field(_index(path[1][0]), "thought" if holder.get("thought") else ".".join(names))


def _is_finished(choice: Document) -> bool:
    return bool(choice.get("finish_reason") or choice.get("finishReason"))


def _has_output(choice: Document) -> bool:
    delta = choice.get("delta") or choice.get("content")
    if not isinstance(delta, dict):
        return False
    parts = delta.get("parts")
    members = [part for part in parts if isinstance(part, dict)] if isinstance(parts, list) else [delta]
    return any(value for member in members for key, value in member.items() if key not in ("role", "thought"))


def _active_choices(event: Document) -> set[str]:
    """Return the choices that the event adds to or ends. A keep-alive or an empty delta may come in the middle of a word."""
    choices = _choices(event)
    if choices is not None:
        return {_index(choice) for choice in choices if _is_finished(choice) or _has_output(choice)}
    kind = str(event.get("type") or event.get("event_type") or "ping")
    delta = event.get("delta")
    is_empty = delta == "" or (isinstance(delta, dict) and "" in (delta.get("text"), delta.get("thinking")))
    is_aside = kind in ("ping", "keepalive", "interaction.status_update") or "annotation" in kind
    return set() if is_empty or is_aside else {""}


def _event_with(path: Path, text: str) -> Document:
    """Return an event that has only this text, at that path."""
    inner: Any = text
    for holder, key in reversed(path):
        envelope = {name: value for name, value in holder.items() if name in _ENVELOPE}
        inner = envelope | {key: [inner] if isinstance(holder[key], list) else inner}
    document: Document = inner
    return document


class ReplyTextFilter(ResponseFilter):
    """Applies a plugin's `on_reply` and `reply_holdback` to one response."""

    def __init__(self, rewrite: Callable[[str], str | None], holdback: Callable[[str], int]) -> None:
        self._hook = rewrite
        self._holdback = holdback
        self._held: dict[_Field, _Held] = {}

    def selects(self, response: ResponseView) -> bool:
        return response.status == 200

    def on_body(self, body: bytes) -> bytes:
        try:
            document = json.loads(body)
        except ValueError, RecursionError:
            return self._filter_other_body(body)
        before = to_json(document)
        if isinstance(document, list):  # Gemini's stream without `alt=sse`
            events = [sent for chunk in document for sent in self.on_event(Event(json.dumps(chunk)))] + self.flush()
            document = [json.loads(event.data) for event in events]
        else:
            for path in _paths(document):
                holder, key = path[-1]
                holder[key] = self._rewrite(holder[key])
        after = to_json(document)
        return body if after == before else after

    def _filter_other_body(self, body: bytes) -> bytes:
        """For a stream that its server has not labelled as one, or plain text."""
        if not body.lstrip(b"\xef\xbb\xbf\r\n").startswith((b"data:", b"event:", b":")):
            return self._rewrite(body.decode("utf-8", "surrogateescape")).encode("utf-8", "surrogateescape")
        stream = ServerSentEvents()
        received = [item for item in stream.feed(body) + stream.end() if isinstance(item, Event)]
        events = [sent for event in received for sent in self.on_event(event)]
        return b"".join(map(stream.encode, events + self.flush()))

    def on_event(self, event: Event) -> list[Event]:
        if event.data.strip() == "[DONE]":
            return [*self.flush(), event]
        try:
            document = json.loads(event.data)
        except ValueError, RecursionError:
            return [event]
        if not isinstance(document, dict):
            return [event]
        paths = list(_paths(document))
        continued = {_field(path) for path in paths if _is_piece(path)}
        active = _active_choices(document)
        earlier = self._release([field for field in self._held if field.choice in active and field not in continued])
        self._rewrite_event(document, paths, event.name)
        return [*earlier, Event(to_json(document).decode(), event.name, event.id)]

    def flush(self) -> list[Event]:
        return self._release(list(self._held))

    def _rewrite(self, text: str) -> str:
        result = self._hook(text) if text else None
        if not isinstance(result, str | None):
            raise TypeError(f"on_reply returned {type(result).__name__}, expected str or None")
        return text if result is None else result

    def _rewrite_event(self, document: Document, paths: list[Path], event_name: str) -> None:
        finished = {_index(choice) for choice in _choices(document) or () if _is_finished(choice)}
        last_paths = {_field(path): path for path in paths if _is_piece(path)}
        for path in paths:
            holder, key = path[-1]
            if not _is_piece(path):
                holder[key] = self._rewrite(holder[key])
                continue
            field = _field(path)
            held = self._held.pop(field, None)
            text = held.text + holder[key] if held is not None else holder[key]
            is_last = field.choice in finished and last_paths[field] is path
            holder[key], rest = (self._rewrite(text), "") if is_last else self._split(text)
            if rest:
                self._held[field] = _Held(rest, path, event_name)

    def _split(self, text: str) -> tuple[str, str]:
        """Return the rewritten text to send now, and the original text to hold. The cut never divides what the plugin has replaced."""
        whole = self._rewrite(text)
        cut = len(text) - min(max(self._holdback(text), 0), len(text), HELD_CHARACTERS_MAX)
        start, rest = text[:cut], text[cut:]
        if not rest:
            return whole, ""
        if whole == text:
            return start, rest
        rewritten = self._rewrite(start)
        if rewritten + self._rewrite(rest) == whole:
            return rewritten, rest
        return ("", text) if len(text) <= HELD_CHARACTERS_MAX else (whole, "")

    def _release(self, fields: list[_Field]) -> list[Event]:
        released = [self._held.pop(field) for field in fields]
        return [Event(to_json(_event_with(one.path, self._rewrite(one.text))).decode(), one.event_name) for one in released]
