"""The start of a model's stream, held back until its first token so that another service can still replace it."""

import json
from collections.abc import Callable
from typing import Any, Final

from agent.core.http.head import ResponseHead
from agent.proxy.exchange import Exchange
from agent.proxy.inference.core import gemini

HEAD_HOLD_S: Final = 1.0
"""After this long the client gets the response head, so that its timeouts see what they would without the agent."""
HELD_BYTES_MAX: Final = 65_536
"""A stream that sends this much before its first token, besides repeating the request, is passed on and can no longer fall back."""
KEEP_ALIVE: Final = b": keep-alive\n\n"


def is_plain(head: ResponseHead) -> bool:
    return (head.get(b"content-encoding") or b"identity").lower() == b"identity"


class HeldResponse:
    """Once the head has been sent, a comment stands in for each held piece, and a replacement continues the same response.

    `commit` is called instead if the stream is compressed or has a fixed length, so that nothing can be inserted.
    """

    def __init__(self, exchange: Exchange, commit: Callable[[], None], *, is_gemini: bool) -> None:
        self.head_sent = False
        """Outlasts the attempt whose head it was."""
        self._head: ResponseHead | None = None
        self._size = 0
        self._exchange = exchange
        self._commit: Callable[[], None] | None = commit
        self._is_gemini = is_gemini
        """Its SDKs fail on any line of a stream that is not data."""
        self._pieces: list[bytes] = []
        self._timer: Any = None

    def hold(self, head: ResponseHead) -> None:
        self._head = head
        if not self.head_sent:
            self._timer = self._exchange.path.loop.call_later(HEAD_HOLD_S, self._send_head, head)

    def has_room(self, piece: bytes, request_bytes: int) -> bool:
        """Before its first token, the Responses API repeats the request's instructions and tools up to three times."""
        return self._size + len(piece) <= HELD_BYTES_MAX + 3 * request_bytes

    def add(self, piece: bytes) -> None:
        self._pieces.append(piece)
        self._size += len(piece)
        self._exchange.path.buffers.add(len(piece))
        if self.head_sent:
            self._keep_alive()

    def _keep_alive(self) -> None:
        if not self._is_gemini:
            self._exchange.on_body(KEEP_ALIVE)

    def error_event(self, status: int, detail: str) -> bytes:
        """An event on which the API's clients raise an error."""
        if self._is_gemini:
            return b"data: " + json.dumps({"error": {"code": status, "message": detail, "status": "UNAVAILABLE"}}).encode() + b"\n\n"
        error = {"type": "error", "error": {"type": "api_error", "code": status, "message": detail}}
        if gemini.is_interaction(self._exchange.head.path):
            error = {"event_type": "error", "error": {"code": str(status), "message": detail}}
        return b"event: error\ndata: " + json.dumps(error).encode() + b"\n\n"

    def _send_head(self, head: ResponseHead) -> None:
        exchange, commit = self._exchange, self._commit
        if is_plain(head) and head.content_length < 0:
            self.head_sent = True
            exchange.on_response(head)
            if self._pieces:
                self._keep_alive()
        elif commit is not None:
            commit()
        exchange.on_flush()

    def release(self) -> None:
        """Pass on the held head, unless one was sent, and the held pieces."""
        head, pieces = self._head, self._pieces
        assert head is not None
        self.discard()
        if not self.head_sent:
            self._exchange.on_response(head)
        for piece in pieces:
            self._exchange.on_body(piece)

    def discard(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._exchange.path.buffers.add(-self._size)
        self._head, self._pieces, self._size = None, [], 0

    def close(self) -> None:
        self.discard()
        self._commit = None  # breaks the reference cycle
