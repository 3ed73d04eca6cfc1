"""Reads the reply in a model's response, which the client receives unchanged. It does no I/O, and skips what it cannot read."""

import re
from typing import Any, Final

from msgspec import MsgspecError, Struct
from msgspec.json import Decoder, encode

_EVENT_END: Final = re.compile(rb"\n\r?\n|\r\r")
_DONE: Final = b"[DONE]"


class _Function(Struct):
    name: str | None = None
    arguments: str | None = None


class _ToolCall(Struct):
    index: int | None = None
    id: str | None = None
    function: _Function | None = None


class _Delta(Struct):
    content: str | None = None
    reasoning_content: str | None = None
    reasoning: str | None = None
    tool_calls: list[_ToolCall] | None = None


class _Choice(Struct):
    index: int = 0
    delta: _Delta | None = None
    message: _Delta | None = None
    finish_reason: str | None = None


class _Completion(Struct):
    id: str | None = None
    model: str | None = None
    created: Any = 0
    choices: list[_Choice] | None = None
    usage: dict[str, Any] | None = None
    error: Any = None


_decode_completion = Decoder(_Completion).decode


class ModelOutput:
    """The first choice of a response."""

    def __init__(self) -> None:
        self.new_text: list[str] = []
        self.new_reasoning: list[str] = []
        """The reader removes what it has taken from these two."""
        self.tool_calls: dict[int, dict[str, Any]] = {}
        self.metadata: dict[str, Any] = {}
        self.is_done = False
        """The response has reached its proper end."""
        self._has_failed = False
        self._latest = _Completion()
        self.unfinished_event = bytearray()

    @property
    def is_complete(self) -> bool:
        return (self.is_done or "finish_reason" in self.metadata) and not self._has_failed

    def read_events(self, data: bytes) -> tuple[bytes, bytes]:
        """Returns the server-sent events that are now whole: those before `[DONE]`, and the rest."""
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

    def read_body(self, body: bytes) -> None:
        self._read_completion(body)
        self.is_done = bool(self._latest.choices)

    def stop_events(self) -> bytes:
        """Ends a stream that another device has stopped."""
        latest = self._latest
        chunk = {"id": latest.id, "object": "chat.completion.chunk", "created": latest.created, "model": latest.model}
        choice = {"index": 0, "delta": {}, "finish_reason": "stop"}
        return b"data: %b\n\ndata: %b\n\n" % (encode({**chunk, "choices": [choice]}), _DONE)

    def _read_event(self, event: bytes) -> None:
        data = b"\n".join(line.removeprefix(b"data:") for line in event.splitlines() if line.startswith(b"data:"))
        if data.strip() == _DONE:
            self.is_done = True
        elif data:
            self._read_completion(data)

    def _read_completion(self, data: bytes) -> None:
        try:
            completion = self._latest = _decode_completion(data)
        except (MsgspecError, ValueError, RecursionError):
            return
        self._has_failed |= completion.error is not None
        if completion.usage is not None:
            self.metadata["usage"] = completion.usage
        for choice in completion.choices or ():
            if choice.index == 0:
                self._read_choice(choice)

    def _read_choice(self, choice: _Choice) -> None:
        if choice.finish_reason:
            self.metadata["finish_reason"] = choice.finish_reason
        delta = choice.delta or choice.message or _Delta()
        if reasoning := delta.reasoning_content or delta.reasoning:
            self.new_reasoning.append(reasoning)
        if delta.content:
            self.new_text.append(delta.content)
        for place, piece in enumerate(delta.tool_calls or ()):
            empty = {"id": piece.id, "type": "function", "function": {"name": "", "arguments": ""}}
            call = self.tool_calls.setdefault(place if piece.index is None else piece.index, empty)
            function = piece.function or _Function()
            call["function"]["name"] = function.name or call["function"]["name"]
            call["function"]["arguments"] += function.arguments or ""
