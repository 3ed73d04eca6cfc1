"""Asks an OpenAI-style stream for its usage, and hides the extra event from a client that did not ask.

Without that event, a token limit would miss a model's hidden reasoning.
"""

from collections.abc import Callable
from typing import Final

import msgspec

LINE_BYTES_MAX: Final = 65_536
"""A longer line is no usage event, and passes before it is complete."""
MODELS_MAX: Final = 256
REFUSAL_S: Final = 600.0
"""How long a model that refused the option is not asked again."""
_FIELDS: Final = msgspec.json.Decoder(dict[str, msgspec.Raw])
_USAGE_MARK: Final = b'_tokens"'


def with_usage_requested(body: bytes) -> bytes | None:
    """Return the body with `stream_options.include_usage`, or None if it has that already or cannot be read."""
    try:
        fields = _FIELDS.decode(body)
        options = msgspec.json.decode(fields["stream_options"]) if "stream_options" in fields else None
    except msgspec.MsgspecError, ValueError, RecursionError:
        return _appended(body)
    if options is None:
        options = {}
    if not isinstance(options, dict) or options.get("include_usage") is True:
        return None
    return msgspec.json.encode({**fields, "stream_options": {**options, "include_usage": True}})


def _appended(body: bytes) -> bytes | None:
    """For JSON that only servers accept, such as a lone surrogate. They take the last of two members with one name."""
    text = body.rstrip()
    if not text.endswith(b"}") or b'"include_usage":true' in text.replace(b" ", b""):
        return None
    return text[:-1] + b',"stream_options":{"include_usage":true}}'


class UsageSupport:
    """Remembers which of a service's models accept the option."""

    def __init__(self) -> None:
        self._accepting: set[str] = set()
        self._refused_until: dict[str, float] = {}

    def may_ask(self, model: str, now: float) -> bool:
        return now >= self._refused_until.get(model, now)

    def always_accepts(self, model: str) -> bool:
        return model in self._accepting and model not in self._refused_until

    def record_acceptance(self, model: str) -> None:
        if len(self._accepting) >= MODELS_MAX:
            self._accepting.clear()
        self._accepting.add(model)

    def record_refusal(self, model: str, now: float) -> None:
        """A model that accepts other requests is still asked, so that one client cannot stop the counting for all."""
        if len(self._refused_until) >= MODELS_MAX:
            self._refused_until.clear()
        self._refused_until[model] = now if model in self._accepting else now + REFUSAL_S


class UsageEventFilter:
    """Removes the event that has usage and no choices. It holds back only an incomplete line, which no client could use yet."""

    def __init__(self, on_removed: Callable[[bytes], None] | None = None, *, keeps_length: bool) -> None:
        """With `keeps_length`, for a response with Content-Length, a comment replaces the event."""
        self.rest = b""
        self._on_removed = on_removed
        self._keeps_length = keeps_length
        self._is_in_event = False
        """Whether the next empty line ends the removed event."""

    def feed(self, piece: bytes) -> bytes:
        text = self.rest + piece
        end = max(text.rfind(b"\n"), text.rfind(b"\r")) + 1
        if len(text) - end > LINE_BYTES_MAX:
            end = len(text)
        whole, self.rest = text[:end], text[end:]
        if not self._is_in_event and whole.find(_USAGE_MARK) < 0:
            return whole
        return b"".join([self._filter(line) for line in whole.splitlines(keepends=True)])

    def _filter(self, line: bytes) -> bytes:
        if self._is_in_event:
            self._is_in_event = False
            if not line.strip():
                return b""
        if not _is_usage_event(line):
            return line
        if self._on_removed is not None:
            self._on_removed(line)
        if self._keeps_length:
            size = len(line.rstrip(b"\r\n"))
            return b":".ljust(size) + line[size:]
        self._is_in_event = True
        return b""


def _is_usage_event(line: bytes) -> bool:
    if not line.startswith(b"data:") or line.find(_USAGE_MARK) < 0:
        return False
    try:
        event = msgspec.json.decode(line[5:])
    except msgspec.MsgspecError, ValueError, RecursionError:
        return False
    return isinstance(event, dict) and isinstance(event.get("usage"), dict) and not event.get("choices") and "error" not in event
