"""The model APIs that run over a WebSocket: which model a handshake names, and what each of the server's messages means for its calls."""

from enum import Enum, auto
from typing import Final
from urllib.parse import quote, unquote

from agent.core.http.parameters import raw_query_value
from agent.proxy.inference.core import gemini
from agent.proxy.inference.core.json_outline import JsonOutline
from agent.proxy.inference.core.response_meter import EVENT_KEYS, LINE_BYTES_MAX
from agent.proxy.inference.core.stats import OTHER, Labels, model_label
from agent.proxy.inference.core.usage import Document, member

_MODEL_PARAMETER: Final = b"model="
_LAST_EVENTS: Final = ("response.done", "response.completed", "response.incomplete", "response.failed")


class Role(Enum):
    NONE = auto()
    """Session management, which uses no tokens."""
    STARTS = auto()
    CONTINUES = auto()
    ENDS = auto()
    WHOLE_CALL = auto()
    """Reports work apart from any response, such as a transcription."""
    ERROR = auto()
    """Ends a response of the Responses API. In the Realtime API it only rejects one of the client's events."""
    UNREAD = auto()


def labels_of(target: bytes) -> Labels:
    """The operation is `OTHER` for an unknown API."""
    path, model = target.partition(b"?")[0].removesuffix(b"/"), model_label(model_in_query(target))
    if path.endswith((b"/responses", b"/realtime")):
        return Labels("chat", "openai", model)
    if b"BidiGenerateContent" in path:
        return Labels(gemini.GENERATE, gemini.PROVIDER, model)
    return Labels(OTHER, OTHER, model)


def model_in_query(target: bytes) -> str:
    return unquote(raw_query_value(target, b"model") or b"")


def with_model_in_query(target: bytes, model: str) -> bytes:
    path, mark, query = target.partition(b"?")
    renamed = _MODEL_PARAMETER + quote(model, safe="").encode()
    pairs = [renamed if pair.startswith(_MODEL_PARAMETER) else pair for pair in query.split(b"&")]
    return path + mark + b"&".join(pairs)


class Message:
    """One message from the server, of which only the start and an outline are kept."""

    def __init__(self) -> None:
        self.start = b""
        self.size = 0
        self._outline = JsonOutline(EVENT_KEYS)

    def feed(self, data: bytes) -> None:
        self.start += data[: LINE_BYTES_MAX - len(self.start)]
        self.size += len(data)
        self._outline.feed(data)

    @property
    def event(self) -> Document:
        return self._outline.document or {}

    def role(self, labels: Labels) -> Role:
        event = self.event
        if labels.operation == OTHER or not event:
            return Role.UNREAD
        if labels.provider == gemini.PROVIDER:
            if member(event, "usageMetadata"):
                return Role.ENDS
            return Role.CONTINUES if b'"modelTurn"' in self.start or "toolCall" in event else Role.NONE
        kind = str(event.get("type"))
        if kind == "response.created":
            return Role.STARTS
        if kind in _LAST_EVENTS:
            return Role.ENDS
        if kind == "error":
            return Role.ERROR
        if kind.startswith("response."):
            return Role.CONTINUES
        return Role.WHOLE_CALL if member(event, "usage") or kind.endswith("transcription.completed") else Role.NONE
