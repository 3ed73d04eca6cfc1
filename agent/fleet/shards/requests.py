"""Ends, suspends and resumes the local application's requests as their slots move and the lease comes and goes."""

from typing import Final

from agent.core.placement.poison_keys import SUSPECTS_MAX
from agent.fleet.placement.document import Keys
from agent.proxy.shards.reconnect import KeyedRequest
from agent.proxy.shards.shard_set import ShardSet
from agent.proxy.shards.ticket import Ticket

SUSPENDED_S_MAX: Final = 20.0
"""How long requests wait for a lapsed lease to return. An election takes far less."""
QUIET_S: Final = 1.0
"""A WebSocket whose key has moved is closed in its next pause of this length, so that a streamed reply can finish."""
FIRST_TOKEN_S: Final = 5.0
"""The pause must be this long if the client sent the last message, since the reply may be about to begin."""
INTERACTIVE_WAIT_S: Final = 2.0
INTERACTIVE_INPUTS_PER_S: Final = 1.0
"""A client that sends this often is not waiting for a reply, and may never pause. Its WebSocket gets only `INTERACTIVE_WAIT_S`."""
CLOSING_S: Final = 1.0
"""How long a client has to answer the Close frame."""
EVIDENCE_S: Final = 15.0
"""A request that was cut off longer ago is no evidence for a crash."""


class OwnedRequests:
    """The in-flight requests of one shard set. Times are monotonic seconds."""

    def __init__(self, shards: ShardSet) -> None:
        self._shards = shards
        self._moved: list[Ticket] = []
        self._has_suspended = False

    def _tickets(self) -> list[Ticket]:
        return [ticket for ticket in self._shards.tickets if isinstance(ticket, Ticket)]

    def on_new_map(self, now: float) -> None:
        table = self._shards.table
        assert table is not None, "just installed"
        self._moved = []
        for ticket in self._tickets():
            shard = table.of_slot[ticket.slot]
            is_mine = shard.mine and ticket.set_name == self._shards.name
            if is_mine and not shard.leaving and not ticket.closed_at and not ticket.is_held():
                ticket.moved_at = 0.0
            elif self._shards.exclusive or ticket.exchange.head.upgrade:
                ticket.note_move(now)
                self._moved.append(ticket)

    def tick(self, now: float, reaches_coordinator: bool) -> None:
        """`reaches_coordinator` is whether any of its replicas responds, even one that waits for a leader."""
        shards = self._shards
        lapsed_s = now - shards.lease_until()
        if shards.exclusive and not shards.keeps and lapsed_s >= 0:
            self._suspend(lapsed_s, reaches_coordinator)
            return
        if self._has_suspended and not shards.map_unreadable:
            self._has_suspended = False
            for ticket in self._tickets():
                ticket.resume()
        self._moved = [ticket for ticket in self._moved if not ticket.exchange.over]
        for ticket in self._moved:
            self._wind_up(ticket, now)

    def _suspend(self, lapsed_s: float, reaches_coordinator: bool) -> None:
        """Nothing passes without a lease. A request without a response is cut unless an election is in sight, so its caller can retry."""
        for ticket in self._tickets():
            may_wait = ticket.exchange.answered or reaches_coordinator
            if may_wait and lapsed_s < SUSPENDED_S_MAX:
                self._has_suspended = True
                ticket.suspend()
            else:
                ticket.cut("the agent's lease ended before the response was complete: no contact with the coordinator")

    def _wind_up(self, ticket: Ticket, now: float) -> None:
        """Ask a WebSocket to reconnect. Any other request may finish, but in exclusive mode only within `drain`."""
        shards = self._shards
        drain_s = min(shards.drain_s, shards.hold_s) if _is_listening(ticket) else shards.drain_s
        if shards.exclusive and not ticket.closed_at and now - ticket.moved_at > drain_s:
            ticket.cut(f"the shard moved, and the response was not complete within {drain_s:g} s")
        else:
            close_when_quiet(ticket, now)

    def keys(self) -> Keys:
        """Return how the requests in flight were hashed."""
        table = self._shards.table
        if table is None or table.keys == "decoded":
            return "decoded"
        return "held" if table.keys == "held" and not any(ticket.is_held() for ticket in self._moved) else "raw"

    def give_up_relayed_sockets(self, now: float) -> None:
        for socket in list(self._shards.relayed_sockets):
            assert isinstance(socket, KeyedRequest)
            socket.note_move(now)
            close_when_quiet(socket, now)

    def suspects(self, now: float, is_down: bool) -> list[int]:
        """Return the slots of the requests that the application has cut off and, if it is down, of those that it has not answered."""
        cut_off = [request.slot for request in self._shards.cut_off if now - request.at < EVIDENCE_S]
        in_flight = self._tickets() if is_down else []
        unanswered = [ticket.slot for ticket in in_flight if not ticket.exchange.answered and _was_sent(ticket)]
        return list(dict.fromkeys([*cut_off, *unanswered]))[:SUSPECTS_MAX]

    def resets(self, now: float) -> dict[str, list[int]]:
        """Return the slots of the requests that other owners' agents have cut off, by the owner's address."""
        found: dict[str, list[int]] = {}
        for request in self._shards.resets:
            if now - request.at < EVIDENCE_S:
                found.setdefault(request.address, []).append(request.slot)
        return found


def close_when_quiet(request: KeyedRequest, now: float) -> None:
    """Take the next step in ending a WebSocket whose key has moved. Other requests are left alone."""
    if request.closed_at:
        if now - request.closed_at > CLOSING_S:
            request.cut("the shard moved, and the client did not close its WebSocket")
    elif request.is_websocket() and not _may_carry_a_reply(request, now):
        request.ask_to_reconnect()


def _may_carry_a_reply(socket: KeyedRequest, now: float) -> bool:
    exchange = socket.exchange
    waited_s = now - socket.moved_at
    inputs = exchange.tunnel_inputs - socket.inputs_before_move
    is_interactive = waited_s >= INTERACTIVE_WAIT_S and inputs >= INTERACTIVE_INPUTS_PER_S * waited_s
    if is_interactive or waited_s >= socket.shards.drain_s:
        return False
    if exchange.tunnel_input_at > exchange.output_at:
        return now - exchange.tunnel_input_at < FIRST_TOKEN_S
    return now - exchange.output_at < QUIET_S


def _is_listening(ticket: Ticket) -> bool:
    """Whether the request may be a long poll or a subscription. Those have no end to wait for, and are safe to repeat."""
    exchange = ticket.exchange
    if exchange.head.method != b"GET":
        return False
    return not exchange.answered or b"text/event-stream" in (exchange.head.get(b"accept") or b"")


def _was_sent(ticket: Ticket) -> bool:
    return ticket.exchange.upstream_connection() is not None
