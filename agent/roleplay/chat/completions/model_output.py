"""Reads the reply in a model's response, which the client receives unchanged. It does no I/O, and skips what it cannot read."""

import json
import math
import re
from codecs import BOM_UTF8
from typing import Any, Final

from msgspec import MsgspecError, Struct
from msgspec.json import Decoder, encode

from agent.proxy.inference.core.text_events import TextParser
from agent.roleplay.chat.personas.model import GENERATED_BY, USAGE, Metadata
from agent.roleplay.chat.prompts.window import BYTES_PER_TOKEN
from agent.roleplay.chat.transcripts.messages import FINISH_REASON, MODEL_ERROR
from agent.roleplay.chat.usage.model import MODEL_LENGTH_MAX, Charge, estimated_usage
from agent.runtime.api.typed import well_formed

_EVENT_END: Final = re.compile(rb"\n\r?\n|\r\r")
_DONE: Final = b"[DONE]"
DEFERRED_BYTES_MAX: Final = 32 * 1024
LAST_EVENTS: Final = 2
UNKNOWN_END: Final = "unknown"
"""The finish reason if a stream just ends. Some servers end every reply that way."""


class _Function(Struct):
    name: str | None = None
    arguments: Any = None
    """JSON text, or from some servers the value itself."""


class _ToolCall(Struct):
    index: int | None = None
    id: str | None = None
    function: _Function | None = None


class _Delta(Struct):
    content: Any = None
    """Text, or a list of text and thinking parts."""
    refusal: Any = None
    reasoning_content: Any = None
    reasoning: Any = None
    tool_calls: list[_ToolCall] | None = None


class _Choice(Struct):
    index: int | None = None
    delta: _Delta | None = None
    message: _Delta | None = None
    finish_reason: Any = None


class _Completion(Struct):
    id: Any = None
    model: Any = None
    created: Any = 0
    choices: list[_Choice] | None = None
    usage: Any = None
    timings: Any = None
    error: Any = None


_decode_completion = Decoder(_Completion).decode
_decode_texts = Decoder(str).decode_lines


def _text_in(content: object, depth: int = 2) -> str:
    """Of a text, a text part, or a list of those."""
    if isinstance(content, list) and depth:
        return "".join(_text_in(part, depth - 1) for part in content)
    if isinstance(content, dict) and content.get("type", "text") in ("text", "output_text"):
        content = content.get("text")
    return content if isinstance(content, str) else ""


def _thinking_in(content: object) -> str:
    if not isinstance(content, list):
        return ""
    thoughts = [part for part in content if isinstance(part, dict) and part.get("type") in ("thinking", "reasoning")]
    return "".join(_text_in(part.get("thinking") or part.get("text")) for part in thoughts)


class ModelOutput:
    """The first choice of a response."""

    def __init__(self) -> None:
        self.parser = TextParser(is_shared=True)
        self.new_text: list[str] = []
        self.new_reasoning: list[str] = []
        """The reader removes what it has taken from these two."""
        self.tool_calls: list[dict[str, Any]] = []
        self._calls_by_index: dict[int, dict[str, Any]] = {}
        self.token_count: int | None = None
        """Of the reply, if the server has reported it."""
        self.metadata: dict[str, Any] = {}
        self.is_done = False
        """The response has reached its proper end."""
        self.has_failed = False
        self._high_surrogate = ""
        self._latest = _Completion()
        self.unfinished_event = bytearray()
        self._deferred = bytearray()

    @property
    def is_complete(self) -> bool:
        return (self.is_done or FINISH_REASON in self.metadata) and not self.has_failed

    def on_stream_end(self, *, is_broken: bool) -> None:
        """Give the reply a finish reason if the model has not finished it."""
        self.read_deferred()
        if not (self.is_complete or self.has_failed):
            self._fail(MODEL_ERROR if is_broken else UNKNOWN_END)

    def _fail(self, reason: str) -> None:
        self.has_failed = True
        self.metadata[FINISH_REASON] = reason

    def defer(self, data: bytes) -> bool:
        """Take whole events from the middle of a stream, to read them later. Returns False if they need `read_events`.

        Reading many together costs a fraction of reading each when it arrives.
        """
        is_whole = data.endswith((b"\n\n", b"\n\r\n")) and not self.unfinished_event
        if not is_whole or self.is_done or _DONE in data or len(self._deferred) > DEFERRED_BYTES_MAX:
            return False
        self._deferred += data
        return True

    def read_deferred(self) -> None:
        """Read the deferred events, together where they hold only text.

        A stream's first events name it, and its last ones have its reason and usage.
        """
        events = bytes(self._deferred)
        self._deferred.clear()
        if not events or (self._latest.choices and self._try_reading_text(events)):
            return
        batch, *last = events.rsplit(b"\n\n", LAST_EVENTS + 1)
        is_read = len(last) > LAST_EVENTS and self._try_reading_text(batch + b"\n\n")
        for event in _EVENT_END.split(b"\n\n".join(last if is_read else [batch, *last]))[:-1]:
            self._read_event(event)

    def _try_reading_text(self, events: bytes) -> bool:
        """Read events in one call. Returns False, and reads none, unless they hold only text."""
        texts = self.parser.texts_of(events)
        if texts is None:
            return False
        try:
            self.new_text += filter(None, _decode_texts(b"\n".join(texts)))
        except MsgspecError, ValueError:
            return False
        return True

    def read_events(self, data: bytes) -> tuple[bytes, bytes]:
        """Returns the server-sent events that are now whole: those before `[DONE]`, and the rest."""
        self.read_deferred()
        buffer = self.unfinished_event
        unsearched = max(len(buffer) - 2, 0)
        buffer += data
        end = before_done = 0
        while match := _EVENT_END.search(buffer, max(end, unsearched)):
            self._read_event(bytes(buffer[end : match.start()]))
            end = match.end()
            if not self.is_done:
                before_done = end
        events = bytes(buffer[:end])
        del buffer[:end]
        return events[:before_done], events[before_done:]

    def read_last_event(self) -> bytes:
        """Read and return a last event that lacks its blank line. Clients that read by line show it."""
        event = bytes(self.unfinished_event)
        self._read_event(event)
        return event

    def read_body(self, body: bytes) -> None:
        self._read_completion(body)
        self.is_done = bool(self._latest.choices)

    def read_usage_event(self, event: bytes) -> None:
        """Read an event that the client does not get."""
        latest = self._latest
        self._read_event(event)
        self._latest = latest

    def usage(self, prompt_bytes: int, taken_bytes: int = 0) -> Metadata:
        """What the model has reported, or else an estimate. `taken_bytes` is the size of the output that its reader has removed."""
        if Charge.of(self.metadata) is not None:
            reported: Metadata = self.metadata[USAGE]
            return reported
        pieces = [*self.new_text, *self.new_reasoning, *(call["function"]["arguments"] for call in self.tool_calls)]
        output_bytes = taken_bytes + len("".join(pieces).encode())
        return estimated_usage(prompt_bytes // BYTES_PER_TOKEN, self.token_count or math.ceil(output_bytes / BYTES_PER_TOKEN))

    def stop_events(self) -> bytes:
        """Ends a stream that another device has stopped."""
        self.read_deferred()
        latest = self._latest
        chunk = {"id": latest.id, "object": "chat.completion.chunk", "created": latest.created, "model": latest.model}
        choice = {"index": 0, "delta": {}, "finish_reason": "stop"}
        return b"data: %b\n\ndata: %b\n\n" % (encode({**chunk, "choices": [choice]}), _DONE)

    def _read_event(self, event: bytes) -> None:
        lines = event.removeprefix(BOM_UTF8).splitlines()
        data = b"\n".join(line.removeprefix(b"data:") for line in lines if line.startswith(b"data:"))
        if data.strip() == _DONE:
            self.is_done = True
        elif data:
            self._read_completion(data)

    def _decode(self, data: bytes) -> _Completion:
        """Also accept what clients do: invalid UTF-8, `-Infinity`, and an emoji cut between events."""
        try:
            return _decode_completion(data)
        except MsgspecError, ValueError:
            text = data.decode(errors="replace")
        document = json.loads(text, parse_constant=lambda _: None, object_hook=self._join_surrogates)
        return _decode_completion(well_formed(json.dumps(document).encode()))

    def _join_surrogates(self, delta: dict[str, Any]) -> dict[str, Any]:
        """Move the first half of a surrogate pair to the text that starts with the second."""
        text = delta.get("content")
        if not isinstance(text, str):
            return delta
        if "\udc00" <= text[:1] <= "\udfff":
            text = self._high_surrogate + text
        self._high_surrogate = text[-1] if "\ud800" <= text[-1:] <= "\udbff" else ""
        return {**delta, "content": text.removesuffix(self._high_surrogate)}

    def _read_completion(self, data: bytes) -> None:
        try:
            completion = self._latest = self._decode(data)
        except MsgspecError, ValueError, RecursionError:
            return
        if completion.error is not None:
            self._fail(MODEL_ERROR)
        if completion.model and isinstance(completion.model, str):
            self.metadata[GENERATED_BY] = completion.model[:MODEL_LENGTH_MAX]
        if isinstance(completion.usage, dict):
            self.metadata[USAGE] = completion.usage
        if completion.timings or completion.usage:
            self._read_token_count(completion)
        for choice in completion.choices or ():
            if not choice.index:
                self._read_choice(choice)

    def _read_token_count(self, completion: _Completion) -> None:
        for report, field in ((completion.timings, "predicted_n"), (completion.usage, "completion_tokens")):
            if isinstance(report, dict) and isinstance(report.get(field), int):
                self.token_count = report[field]

    def _read_choice(self, choice: _Choice) -> None:
        if choice.finish_reason == MODEL_ERROR:
            self._fail(MODEL_ERROR)
        elif choice.finish_reason and not self.has_failed:
            self.metadata[FINISH_REASON] = choice.finish_reason
        delta = choice.delta or choice.message or _Delta()
        if reasoning := _text_in(delta.reasoning_content or delta.reasoning) or _thinking_in(delta.content):
            self.new_reasoning.append(reasoning)
        if text := _text_in(delta.content) or _text_in(delta.refusal):
            self.new_text.append(text)
        for piece in delta.tool_calls or ():
            function = piece.function or _Function()
            stored = self._call_of(piece, function)["function"]
            stored["name"] = function.name or stored["name"]
            is_text = isinstance(function.arguments, str | None)
            stored["arguments"] += (function.arguments or "") if is_text else encode(function.arguments).decode()

    def _call_of(self, piece: _ToolCall, function: _Function) -> dict[str, Any]:
        """Some servers omit `index`, or give every call the same. Another ID then starts a call, or else another name does."""
        call = self._calls_by_index.get(piece.index or 0)
        if piece.index is None and piece.id:
            call = next((one for one in self.tool_calls if one["id"] == piece.id), call)
        if call is None or _starts_another(call, piece, function):
            call = {"id": piece.id, "type": "function", "function": {"name": "", "arguments": ""}}
            self.tool_calls.append(call)
        call["id"] = call["id"] or piece.id
        self._calls_by_index[piece.index or 0] = call
        return call


def _starts_another(call: dict[str, Any], piece: _ToolCall, function: _Function) -> bool:
    if not (function.name and call["function"]["name"]):
        return False
    if piece.id and call["id"]:
        return bool(piece.id != call["id"])
    return piece.index is None
