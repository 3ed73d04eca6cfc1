"""Writes a reply in the format of OpenAI's Responses API."""

import time
from typing import Any, Final

from msgspec import Raw
from msgspec.json import encode

from agent.roleplay.chat.completions.formats.reply_encoder import FAILURE, Call, Kind, ReplyEncoder, Usage, event
from agent.roleplay.chat.completions.formats.translation import Document

_DEFAULTS: Final[Document] = {
    "object": "response",
    "error": None,
    "incomplete_details": None,
    "instructions": None,
    "metadata": {},
    "parallel_tool_calls": True,
    "temperature": None,
    "tool_choice": "auto",
    "tools": [],
    "top_p": None,
}
_INCOMPLETE: Final = {"length": "max_output_tokens", "content_filter": "content_filter"}
_PARTS: Final = {Kind.TEXT: "response.content_part", Kind.REASONING: "response.reasoning_summary_part"}
_TEXTS: Final = {Kind.TEXT: "response.output_text", Kind.REASONING: "response.reasoning_summary_text"}
"""Reasoning is sent as a summary, which is the form that clients show."""


def _part(kind: Kind, text: str | Raw) -> Document:
    if kind is Kind.REASONING:
        return {"type": "summary_text", "text": text}
    return {"type": "output_text", "text": text, "annotations": []}


class ResponsesEncoder(ReplyEncoder):
    """The IDs of the response and its items end in `token`, by which a later request finds the stored reply."""

    def __init__(self, token: str, model: str, echoed: Document, is_streamed: bool) -> None:
        super().__init__(is_streamed=is_streamed, shows_reasoning=True)
        self._token = token
        self._head = _DEFAULTS | echoed | {"id": f"resp_{token}", "model": model, "created_at": int(time.time())}
        self._items: list[Document] = []
        """Those that are complete."""
        self._sent = 0
        self._delta = b""

    def _event(self, kind: str, **members: Any) -> bytes:
        self._sent += 1
        return event(kind, sequence_number=self._sent - 1, **members) if self.is_streamed else b""

    def _item_id(self, prefix: str) -> str:
        return f"{prefix}_{len(self._items)}_{self._token}"

    def _item(self, kind: Kind, parts: list[Document]) -> Document:
        if kind is Kind.REASONING:
            return {"id": self._item_id("rs"), "type": "reasoning", "summary": parts}
        status = "completed" if parts else "in_progress"
        return {"id": self._item_id("msg"), "type": "message", "role": "assistant", "status": status, "content": parts}

    def _place(self, kind: Kind) -> Document:
        if kind is Kind.REASONING:
            return {"item_id": self._item_id("rs"), "output_index": len(self._items), "summary_index": 0}
        return {"item_id": self._item_id("msg"), "output_index": len(self._items), "content_index": 0, "logprobs": []}

    def start(self) -> bytes:
        response = self._head | {"status": "in_progress", "output": []}
        return self._event("response.created", response=response) + self._event("response.in_progress", response=response)

    def _open(self, kind: Kind) -> bytes:
        name, place = f"{_TEXTS[kind]}.delta", self._place(kind)
        members = encode({"type": name, **place})[1:-1]
        self._delta = b'event: %b\ndata: {%b,"sequence_number":%%d,"delta":%%b}\n\n' % (name.encode(), members)
        added = self._event("response.output_item.added", output_index=len(self._items), item=self._item(kind, []))
        return added + self._event(f"{_PARTS[kind]}.added", **place, part=_part(kind, ""))

    def _deltas(self, strings: list[bytes]) -> bytes:
        first = self._sent
        self._sent += len(strings)
        return b"".join([self._delta % numbered for numbered in enumerate(strings, first)])

    def _close(self, kind: Kind, text: Raw) -> bytes:
        place, part = self._place(kind), _part(kind, text)
        events = self._event(f"{_TEXTS[kind]}.done", **place, text=text) + self._event(f"{_PARTS[kind]}.done", **place, part=part)
        return events + self._done(self._item(kind, [part]))

    def _done(self, item: Document) -> bytes:
        self._items.append(item)
        return self._event("response.output_item.done", output_index=len(self._items) - 1, item=item)

    def _call(self, call: Call) -> bytes:
        item = {"id": self._item_id("fc"), "type": "function_call", "call_id": call.id, "name": call.name}
        place = {"item_id": item["id"], "output_index": len(self._items)}
        empty = item | {"arguments": "", "status": "in_progress"}
        events = self._event("response.output_item.added", output_index=len(self._items), item=empty)
        events += self._event("response.function_call_arguments.delta", **place, delta=call.arguments)
        events += self._event("response.function_call_arguments.done", **place, name=call.name, arguments=call.arguments)
        return events + self._done(item | {"arguments": call.arguments, "status": "completed"})

    def _end(self, finish_reason: str, usage: Usage) -> bytes:
        response = self._document(finish_reason, usage)
        return self._event(f"response.{response['status']}", response=response)

    def _fail(self) -> bytes:
        """Some clients raise an error only for the first of these events, and some only for the second."""
        error = {"code": "server_error", "message": FAILURE}
        events = self._event("error", **error, param=None, error=error | {"type": "server_error", "param": None})
        return events + self._event("response.failed", response=self._head | {"status": "failed", "error": error, "output": self._items})

    def _document(self, finish_reason: str, usage: Usage) -> Document:
        counts = {
            "input_tokens": usage.input,
            "input_tokens_details": {"cached_tokens": usage.cached, "cache_write_tokens": 0},
            "output_tokens": usage.output,
            "output_tokens_details": {"reasoning_tokens": usage.reasoning},
            "total_tokens": usage.input + usage.output,
        }
        response = self._head | {"status": "completed", "output": self._items, "usage": counts}
        if finish_reason in _INCOMPLETE:
            response |= {"status": "incomplete", "incomplete_details": {"reason": _INCOMPLETE[finish_reason]}}
        return response
