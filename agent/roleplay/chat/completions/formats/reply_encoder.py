"""Turns a Chat Completions response into a series of blocks, which each format writes in its own way."""

from abc import ABC, abstractmethod
from enum import Enum, auto
from typing import Any, Final, NamedTuple

from msgspec import Raw
from msgspec.json import encode

from agent.proxy.inference.core.text_events import TextParser
from agent.roleplay.chat.completions.formats.translation import Document
from agent.roleplay.chat.completions.model_output import ModelOutput
from agent.roleplay.chat.transcripts.messages import FINISH_REASON

KEEP_ALIVE: Final = b": keep-alive\n\n"
FAILURE: Final = "the model failed before the end of its response"


class Kind(Enum):
    REASONING = auto()
    TEXT = auto()


class Usage(NamedTuple):
    """Zeros if the server has reported none."""

    input: int
    cached: int
    output: int
    reasoning: int


class Call(NamedTuple):
    id: str
    name: str
    arguments: str


def _count(report: Any, *path: str) -> int:
    for key in path:
        report = report.get(key) if isinstance(report, dict) else None
    return report if isinstance(report, int) else 0


def event(kind: str, **members: Any) -> bytes:
    return b"event: %b\ndata: %b\n\n" % (kind.encode(), encode({"type": kind, **members}))


class ReplyEncoder(ABC):
    """Encodes one reply, as a stream or whole. Tool calls come last, because servers interleave their pieces.

    Text stays in its JSON encoding throughout, so that a token costs little more than passing its event on.
    """

    def __init__(self, *, is_streamed: bool, shows_reasoning: bool) -> None:
        self.is_streamed = is_streamed
        self._shows_reasoning = shows_reasoning
        self._output = ModelOutput()
        self._parser = TextParser()
        self._kind: Kind | None = None
        self._strings: list[bytes] = []
        """The open block's pieces, each a JSON string."""

    @abstractmethod
    def start(self) -> bytes:
        """Return the events that begin the stream."""

    @abstractmethod
    def _open(self, kind: Kind) -> bytes: ...

    @abstractmethod
    def _deltas(self, strings: list[bytes]) -> bytes: ...

    @abstractmethod
    def _close(self, kind: Kind, text: Raw) -> bytes: ...

    @abstractmethod
    def _call(self, call: Call) -> bytes: ...

    @abstractmethod
    def _end(self, finish_reason: str, usage: Usage) -> bytes: ...

    @abstractmethod
    def _fail(self) -> bytes: ...

    @abstractmethod
    def _document(self, finish_reason: str, usage: Usage) -> Document:
        """Return the whole reply, after its last block."""

    def feed(self, events: bytes) -> bytes:
        """Translate whole events of the model's stream."""
        strings = self._parser.texts_of(events) if self._kind is Kind.TEXT else None
        if strings is not None:
            self._strings += strings
            return self._deltas(strings)
        self._output.read_events(events)
        return self._take_output() or (KEEP_ALIVE if events else b"")

    def finish(self, last_events: bytes) -> bytes:
        """Translate the stream's last bytes, and end it."""
        self._output.read_events(last_events + b"\n\n")
        return self._last_events()

    def whole(self, body: bytes, *, has_events: bool) -> bytes | None:
        """Translate a complete response into what the client has asked for. Returns None if it holds no reply."""
        output = self._output
        if has_events:
            output.read_events(body + b"\n\n")
        else:
            output.read_body(body)
        if output.has_failed or not (output.is_done or has_events):
            return None
        events = self.start() + self._last_events()
        return events if self.is_streamed else encode(self._document(self._finish_reason(), self._usage()))

    def _take_output(self) -> bytes:
        output, events = self._output, b""
        if output.new_reasoning and self._shows_reasoning:
            events += self._add(Kind.REASONING, "".join(output.new_reasoning))
        if output.new_text:
            events += self._add(Kind.TEXT, "".join(output.new_text))
        output.new_reasoning.clear()
        output.new_text.clear()
        return events

    def _add(self, kind: Kind, text: str) -> bytes:
        opening = b"" if kind is self._kind else self._close_block() + self._open(kind)
        self._kind = kind
        self._strings.append(encode(text))
        return opening + self._deltas(self._strings[-1:])

    def _close_block(self) -> bytes:
        kind, strings = self._kind, self._strings
        self._kind, self._strings = None, []
        return b"" if kind is None else self._close(kind, Raw(b'"%b"' % b"".join([string[1:-1] for string in strings])))

    def _last_events(self) -> bytes:
        events = self._take_output()
        if self._output.has_failed:
            return events + self._fail()
        if self._kind is not Kind.TEXT and not self._output.tool_calls:  # clients expect a text, even an empty one
            events += self._add(Kind.TEXT, "")
        events += self._close_block()
        for number, call in enumerate(self._output.tool_calls):
            function = call["function"]
            events += self._call(Call(call["id"] or f"call_{number}", function["name"], function["arguments"] or "{}"))
        return events + self._end(self._finish_reason(), self._usage())

    def _finish_reason(self) -> str:
        """Some servers report `stop` after a tool call."""
        reason = str(self._output.metadata.get(FINISH_REASON))
        if reason in ("length", "content_filter"):
            return reason
        return "tool_calls" if self._output.tool_calls else "stop"

    def _usage(self) -> Usage:
        usage = self._output.metadata.get("usage")
        cached = _count(usage, "prompt_tokens_details", "cached_tokens")
        reasoning = _count(usage, "completion_tokens_details", "reasoning_tokens")
        return Usage(_count(usage, "prompt_tokens"), cached, self._output.token_count or 0, reasoning)
