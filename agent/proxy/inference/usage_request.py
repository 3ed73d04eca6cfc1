"""Requests the usage of a stream whose client did not ask for it, for a token limit or a user's ledger."""

from typing import Final

from agent.core.http.head import RequestHead, ResponseHead
from agent.proxy.exchange import Exchange
from agent.proxy.inference.adapted_request import ask_for_plain_response, describe_body
from agent.proxy.inference.core.request_body import inflate
from agent.proxy.inference.core.stream_usage import UsageEventFilter, UsageSupport, with_usage_requested
from agent.proxy.inference.held_response import is_plain
from agent.proxy.inference.request import ModelRequest

_REFUSALS: Final = (400, 422)
_SIGNATURE_REFUSALS: Final = (401, 403)
_SMALL_BYTES: Final = 131_072
"""Such a body is always kept, because a model may accept the option only at some endpoints, or only without certain other options."""


class UsageRequest:
    """Adds the option to one call's attempts. If a server rejects such an attempt, the call repeats it as the client wrote it."""

    def __init__(self, exchange: Exchange, request: ModelRequest) -> None:
        self.filter: UsageEventFilter | None = None
        """Set while a response arrives that has the extra event."""
        self._exchange = exchange
        self._request = request
        self._support: UsageSupport | None = None
        self._model = ""
        self._has_asked = False
        self._is_repeating = False
        self._original: tuple[RequestHead, bytes] | None = None
        """Kept until the response begins, unless it is large and the model has always accepted the option."""

    def add_to(self, body: bytes, support: UsageSupport, model: str) -> bytes:
        """Begin an attempt. Returns the body to send, and adjusts the exchange's headers to it."""
        exchange = self._exchange
        self._is_repeating = self._is_repeating and support is self._support
        self._support, self._model = support, model[:256]
        self._has_asked, self._original, self.filter = False, None, None
        if self._is_repeating or not support.may_ask(self._model, exchange.path.now):
            return body
        text, is_whole = inflate(body, (exchange.head.get(b"content-encoding") or b"").lower(), self._request.body_bytes_max)
        asking = with_usage_requested(text) if is_whole else None
        if asking is None:
            return body
        self._has_asked = True
        is_own_call = exchange.connection.on_usage is not None  # its caller reads the error, so a refused text is not sent twice
        if (len(body) <= _SMALL_BYTES and not is_own_call) or not support.always_accepts(self._model) or _is_signed(exchange.head):
            self._original = (exchange.head, body)
        describe_body(exchange, len(asking))
        ask_for_plain_response(exchange)
        return asking

    def take_response(self, head: ResponseHead) -> bytes | None:
        """Return the client's own body if the attempt must be repeated with it, and restore the exchange's headers."""
        support, original, self._original = self._support, self._original, None
        if support is None:
            return None
        if original is not None:
            original_head, original_body = original
            if head.status in _REFUSALS or (head.status in _SIGNATURE_REFUSALS and _is_signed(original_head)):
                self._is_repeating = True
                self._exchange.head = original_head
                return original_body
        if head.status >= 300:
            return None
        if self._is_repeating and not _is_signed(self._exchange.head):  # so the option was the cause
            support.record_refusal(self._model, self._exchange.path.now)
        elif self._has_asked:
            support.record_acceptance(self._model)
            if is_plain(head) and (head.get(b"content-type") or b"").lower().startswith(b"text/event-stream"):
                self.filter = UsageEventFilter(self._exchange.connection.on_usage, keeps_length=head.content_length >= 0)
        return None


def may_lack_usage(request: ModelRequest, head: RequestHead) -> bool:
    """Whether this is a stream of an API that reports usage only on request."""
    return request.prompt is not None and request.prompt.stream and head.path.rstrip(b"/").endswith(b"/completions")


def _is_signed(head: RequestHead) -> bool:
    """Whether a signature may cover the body."""
    is_aws = (head.get(b"authorization") or b"").startswith(b"AWS4-")
    return is_aws or head.get(b"content-digest") is not None or head.get(b"digest") is not None
