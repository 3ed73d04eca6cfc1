"""Stops a request in both directions without ending it, while its agent cannot know whether it still owns the slot."""

from collections.abc import Callable
from functools import partial

from agent.core.http.fields import Field
from agent.core.http.head import ResponseHead
from agent.proxy.exchange import Exchange
from agent.proxy.sink import Failure, ResponseSink


class Suspension(ResponseSink):
    """Stands between an exchange and its `Forward`, and records what the application sends.

    Both sides stop reading, so it holds only what they had read already, or at most an HTTP/2 window.
    """

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange
        self._forward = exchange.forward
        self._events: list[Callable[[], None]] = []
        if self._forward is not None:
            exchange.forward = None  # so that the exchange keeps what the client sends
            self._forward.sink = self
            self._forward.pause()
            if exchange.tunnel or not exchange.connection.body_complete:
                exchange.connection.request_body_paused(paused=True)

    def cancel(self) -> None:
        self._events = []
        if self._forward is not None:
            self._forward.cancel()

    def resume(self) -> None:
        """Deliver what each side has sent, and let both continue."""
        exchange, forward = self._exchange, self._forward
        if forward is None:
            return
        exchange.forward = forward
        forward.sink = exchange
        exchange.connection.request_body_paused(paused=False)
        exchange.pass_on_held_input()
        for event in self._events:
            event()
        if not exchange.over and not exchange.connection.writing_paused:
            forward.resume()

    def last_request_chunk(self) -> bytes:
        return self._exchange.last_request_chunk()

    def on_informational(self, head: ResponseHead) -> None:
        self._events.append(partial(self._exchange.on_informational, head))

    def on_response(self, head: ResponseHead) -> None:
        self._events.append(partial(self._exchange.on_response, head))

    def on_body(self, piece: bytes) -> None:
        self._events.append(partial(self._exchange.on_body, piece))
        if self._forward is not None:
            self._forward.pause()

    def on_flush(self) -> None:
        self._events.append(self._exchange.on_flush)

    def on_end(self, trailers: list[Field]) -> None:
        self._events.append(partial(self._exchange.on_end, trailers))

    def on_abort(self, failure: Failure) -> None:
        self._events.append(partial(self._exchange.on_abort, failure))

    def on_failed(self, failure: Failure) -> None:
        self._events.append(partial(self._exchange.on_failed, failure))

    def on_upstream_reset(self, error_code: int) -> None:
        self._exchange.on_upstream_reset(error_code)

    def on_request_writable(self) -> None:
        """The client stays paused."""

    def on_connected(self) -> None:
        self._events.append(self._exchange.on_connected)

    def on_upstream_eof(self) -> None:
        self._events.append(self._exchange.on_upstream_eof)

    def on_tunnel_reset(self) -> None:
        self._events.append(self._exchange.on_tunnel_reset)
