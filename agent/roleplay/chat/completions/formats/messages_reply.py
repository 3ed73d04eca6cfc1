"""Writes a reply or an error in the format of Anthropic's Messages API."""

from contextlib import suppress
from typing import Any, Final

from msgspec import MsgspecError, Raw
from msgspec.json import decode

from agent.roleplay.chat.completions.formats.reply_encoder import FAILURE, Call, Kind, ReplyEncoder, Usage, event
from agent.roleplay.chat.completions.formats.translation import Document
from agent.runtime.api.errors import ApiError

SIGNATURE: Final = "unsigned"
"""Clients send back only the reasoning that has one."""
_STOP_REASONS: Final = {"stop": "end_turn", "length": "max_tokens", "tool_calls": "tool_use", "content_filter": "refusal"}
_ERROR_TYPES: Final = {
    401: "authentication_error",
    403: "permission_error",
    404: "not_found_error",
    413: "request_too_large",
    429: "rate_limit_error",
}
_DELTA: Final = b'event: content_block_delta\ndata: {"type":"content_block_delta","index":%d,"delta":{"type":"%b_delta","%b":%%b}}\n\n'


def anthropic_error(error: ApiError) -> dict[str, object]:
    """`detail` is for programs that read the application API's format."""
    kind = "api_error" if error.status >= 500 else _ERROR_TYPES.get(error.status, "invalid_request_error")
    return {"type": "error", "error": {"type": kind, "message": error.detail, "code": error.code}, "detail": error.detail}


def _input_of(call: Call) -> Document:
    """Arguments that were cut short are no object, and the format has no place for them."""
    with suppress(MsgspecError, ValueError, RecursionError):
        return decode(call.arguments, type=dict[str, Any])
    return {}


def _usage_of(usage: Usage) -> Document:
    uncached = max(usage.input - usage.cached, 0)
    return {"input_tokens": uncached, "cache_read_input_tokens": usage.cached, "output_tokens": usage.output}


class MessagesEncoder(ReplyEncoder):
    def __init__(self, token: str, model: str, echoed: Document, is_streamed: bool) -> None:
        super().__init__(is_streamed=is_streamed, shows_reasoning=echoed["thinking"])  # other clients expect the text first
        self._head = {"id": f"msg_{token}", "type": "message", "role": "assistant", "model": model, "stop_sequence": None}
        self._blocks: list[Document] = []
        """Those that are complete."""
        self._delta = b""

    def start(self) -> bytes:
        usage = {"input_tokens": 0, "output_tokens": 0}  # a Chat Completions server reports them last
        return event("message_start", message=self._head | {"content": [], "stop_reason": None, "usage": usage})

    def _open(self, kind: Kind) -> bytes:
        name = b"text" if kind is Kind.TEXT else b"thinking"
        self._delta = _DELTA % (len(self._blocks), name, name)
        block = {"type": "text", "text": ""} if kind is Kind.TEXT else {"type": "thinking", "thinking": "", "signature": ""}
        return event("content_block_start", index=len(self._blocks), content_block=block)

    def _deltas(self, strings: list[bytes]) -> bytes:
        return b"".join([self._delta % string for string in strings])

    def _close(self, kind: Kind, text: Raw) -> bytes:
        if kind is Kind.TEXT:
            return self._stop({"type": "text", "text": text})
        signed = event("content_block_delta", index=len(self._blocks), delta={"type": "signature_delta", "signature": SIGNATURE})
        return signed + self._stop({"type": "thinking", "thinking": text, "signature": SIGNATURE})

    def _stop(self, block: Document) -> bytes:
        self._blocks.append(block)
        return event("content_block_stop", index=len(self._blocks) - 1)

    def _call(self, call: Call) -> bytes:
        index = len(self._blocks)
        block = {"type": "tool_use", "id": call.id, "name": call.name, "input": {}}
        events = event("content_block_start", index=index, content_block=block)
        events += event("content_block_delta", index=index, delta={"type": "input_json_delta", "partial_json": call.arguments})
        return events + self._stop(block | {"input": _input_of(call)})

    def _end(self, finish_reason: str, usage: Usage) -> bytes:
        delta = {"stop_reason": _STOP_REASONS[finish_reason], "stop_sequence": None}
        return event("message_delta", delta=delta, usage=_usage_of(usage)) + event("message_stop")

    def _fail(self) -> bytes:
        return event("error", error={"type": "api_error", "message": FAILURE})

    def _document(self, finish_reason: str, usage: Usage) -> Document:
        return self._head | {"content": self._blocks, "stop_reason": _STOP_REASONS[finish_reason], "usage": _usage_of(usage)}
