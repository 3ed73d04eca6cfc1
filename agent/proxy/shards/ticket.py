"""A request that the local application serves for a slot, and what happens to it when the slot moves or the lease lapses."""

from collections.abc import Callable
from functools import partial
from typing import Final

from agent.core.http.fields import Field
from agent.core.http.head import ResponseHead
from agent.proxy import flags
from agent.proxy.exchange import Exchange
from agent.proxy.shards.reconnect import KeyedRequest
from agent.proxy.shards.shard_set import CutOff, ShardSet
from agent.proxy.sink import Failure, ResponseSink

RECENT_INPUT_S: Final = 2.0
"""A WebSocket may have crashed the application only if it had sent something this recently."""
_CUT_OFF: Final = (flags.UPSTREAM_RESET, flags.UPSTREAM_TIMEOUT)


class Suspension(ResponseSink):
    """Stops a request in both directions without ending it, while its agent cannot know whether it still owns the slot.

    Stands between an exchange and its `Forward`, and records what the application sends.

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


class Ticket(KeyedRequest):
    """Tracks a request at its owner's agent until its exchange ends."""

    def __init__(self, shards: ShardSet, slot: int, exchange: Exchange) -> None:
        super().__init__(shards, exchange)
        self.slot = slot
        self.set_name = shards.name
        """Owning the slot in another set, as a canary does after its rollout, is no reason to keep the request."""
        self.is_suspended = False
        self._suspension: Suspension | None = None

    def hold(self) -> None:
        self.shards.tickets[self] = None
        super().hold()

    def released(self) -> None:
        self.shards.tickets.pop(self, None)
        super().released()
        if self._suspension is not None:
            self._suspension.cancel()
            self._suspension = None
        if self._may_have_crashed_owner():
            self.shards.cut_off.append(CutOff(self.exchange.path.now, self.slot, ""))

    def is_held(self) -> bool:
        """Whether the request must end before the set changes how it hashes keys."""
        use = self.exchange.path.owned_shards
        return use is not None and not self.exchange.over and use.is_held(self.exchange.head)

    def _may_have_crashed_owner(self) -> bool:
        exchange = self.exchange
        if exchange.tunnel:
            has_recent_input = exchange.path.now - max(exchange.started, exchange.tunnel_input_at) < RECENT_INPUT_S
            return has_recent_input and exchange.was_dropped() and not self._wants_close
        has_given_up = exchange.flag == flags.DOWNSTREAM_CLOSED and not exchange.answered
        return has_given_up or exchange.flag in _CUT_OFF

    # -- while the lease has lapsed

    def suspend(self) -> None:
        if not self.is_suspended:
            self.is_suspended = True
            self._suspension = Suspension(self.exchange)

    def resume(self) -> None:
        suspension, self._suspension = self._suspension, None
        self.is_suspended = False
        if suspension is not None:
            suspension.resume()
