"""Asks a WebSocket's client to reconnect, once its key is served elsewhere."""

from agent.proxy import flags
from agent.proxy.exchange import Exchange
from agent.proxy.inference.core.websocket_frames import SERVICE_RESTART, MessageReader, close_frame
from agent.proxy.shards.shard_set import ShardSet
from agent.proxy.sink import Failure


class UnkeyedSocket:
    """Follows the frames of a WebSocket without a shard key, in case it gets one while it is open."""

    def __init__(self) -> None:
        self.frames = MessageReader()

    def filter(self, piece: bytes) -> bytes:
        self.frames.feed(piece)
        return piece


class KeyedRequest:
    """An in-flight request with a shard key. If it is a WebSocket, this follows its frames, to close it between two messages."""

    def __init__(self, shards: ShardSet, exchange: Exchange) -> None:
        self.shards = shards
        self.exchange = exchange
        self.moved_at = 0.0
        """When the agent learned that the key is moving away, or 0."""
        self.inputs_before_move = 0
        self.closed_at = 0.0
        """When the client was asked to reconnect, or 0."""
        self._frames = MessageReader() if exchange.head.upgrade.lower() == b"websocket" else None
        follower = exchange.tunnel_filter
        if isinstance(follower, UnkeyedSocket):
            self._frames = follower.frames
        self._wants_close = False

    def hold(self) -> None:
        self.exchange.next_waiter = self
        if self._frames is not None:
            self.exchange.tunnel_filter = self

    def released(self) -> None:
        """Called when the request ends."""
        self.exchange.tunnel_filter = None

    def note_move(self, now: float) -> None:
        if self.moved_at == 0.0:
            self.moved_at = now
            self.inputs_before_move = self.exchange.tunnel_inputs

    def cut(self, why: str) -> None:
        """Abort the request."""
        exchange = self.exchange
        self.ask_to_reconnect()
        if self.closed_at == 0.0:
            self.shards.cut += 1
        exchange.cancel_upstream()
        exchange.fail(Failure(503, flags.SHARD_ELSEWHERE, f"{self.shards.name}: {why}"))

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
        self.exchange.note_planned_close()
        return close_frame(SERVICE_RESTART)


class RelayedSocket(KeyedRequest):
    """A WebSocket that this agent relays to its key's owner, and must give up before it stops."""

    def hold(self) -> None:
        self.shards.relayed_sockets[self] = None
        super().hold()

    def released(self) -> None:
        self.shards.relayed_sockets.pop(self, None)
        super().released()
