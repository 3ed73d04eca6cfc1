"""A request that the local application serves for a slot, and what happens to it when the slot moves or the lease lapses."""

from typing import Final

from agent.core.inference.websocket_frames import SERVICE_RESTART, MessageReader, close_frame
from agent.proxy import flags
from agent.proxy.exchange import Exchange
from agent.proxy.shards.shard_set import CutOff, ShardSet
from agent.proxy.shards.suspension import Suspension
from agent.proxy.sink import Failure

RECENT_INPUT_S: Final = 2.0
"""A WebSocket may have crashed the application only if it had sent something this recently."""
_CUT_OFF: Final = (flags.UPSTREAM_RESET, flags.UPSTREAM_TIMEOUT)


class Ticket:
    """Tracks an in-flight request until its exchange ends. It also follows a WebSocket's frames, to close it between two messages."""

    def __init__(self, shards: ShardSet, slot: int, exchange: Exchange) -> None:
        self.shards = shards
        self.slot = slot
        self.exchange = exchange
        self.at_head = False
        self.is_suspended = False
        self.moved_at = 0.0
        """When the agent learned that the slot is moving away, or 0."""
        self.closed_at = 0.0
        """When the client was asked to reconnect, or 0."""
        self._suspension: Suspension | None = None
        self._frames = MessageReader() if exchange.head.upgrade.lower() == b"websocket" else None
        self._wants_close = False

    def hold(self) -> None:
        self.shards.tickets[self] = None
        self.exchange.next_waiter = self
        if self._frames is not None:
            self.exchange.tunnel_filter = self

    def released(self) -> None:
        """Called when the request ends."""
        self.shards.tickets.pop(self, None)
        exchange = self.exchange
        exchange.tunnel_filter = None
        if self._suspension is not None:
            self._suspension.cancel()
            self._suspension = None
        if self._may_have_crashed_owner():
            self.shards.cut_off.append(CutOff(exchange.path.now, self.slot, ""))

    def _may_have_crashed_owner(self) -> bool:
        exchange = self.exchange
        if exchange.tunnel:
            has_recent_input = exchange.path.now - max(exchange.started, exchange.tunnel_input_at) < RECENT_INPUT_S
            return has_recent_input and exchange.was_dropped() and not self._wants_close
        has_given_up = exchange.flag == flags.DOWNSTREAM_CLOSED and not exchange.answered
        return has_given_up or exchange.flag in _CUT_OFF

    def cut(self, why: str) -> None:
        """Abort the request, because this agent may no longer serve its slice."""
        exchange = self.exchange
        self.ask_to_reconnect()
        if self.closed_at == 0.0:
            self.shards.cut += 1
        exchange.cancel_upstream()
        exchange.fail(Failure(503, flags.SHARD_ELSEWHERE, f"{self.shards.name}: {why}"))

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

    # -- WebSockets

    def is_websocket(self) -> bool:
        return self._frames is not None and self.exchange.tunnel

    def ask_to_reconnect(self) -> None:
        """Send a Close frame, once the current message is complete. The client's own Close then ends the socket at the application."""
        if self._frames is None or not self.exchange.tunnel or self.closed_at > 0.0:
            return
        self._wants_close = True
        if self._frames.is_between_messages and not self.exchange.tunnel_ends:
            self.exchange.connection.transport.write(self._close())

    def filter(self, piece: bytes) -> bytes:
        """Return the part of the application's output that precedes the Close frame."""
        if self.closed_at > 0.0 or self._frames is None:
            return b""
        self.exchange.note_output()
        for fragment in self._frames.feed(piece):
            if self._wants_close and fragment.ends_message:
                return piece[: fragment.end] + self._close()
        return piece

    def _close(self) -> bytes:
        self.closed_at = self.exchange.path.clock()
        return close_frame(SERVICE_RESTART)
