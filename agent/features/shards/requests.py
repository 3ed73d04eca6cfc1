"""Ends, suspends and resumes the local application's requests as their slots move and the lease comes and goes."""

from typing import Final

from agent.core.placement.poison_keys import SUSPECTS_MAX
from agent.proxy.shards.shard_set import ShardSet
from agent.proxy.shards.ticket import Ticket

SUSPENDED_S_MAX: Final = 20.0
"""How long requests wait for a lapsed lease to return. An election takes far less."""
QUIET_S: Final = 0.3
QUIET_WAIT_S: Final = 2.0
"""A WebSocket whose key has moved is closed in its next pause of `QUIET_S`, or else after this long."""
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
            if shard.mine and not shard.leaving and not ticket.closed_at:
                ticket.moved_at = 0.0
            elif self._shards.exclusive or ticket.exchange.head.upgrade:
                ticket.moved_at = ticket.moved_at or now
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
        shards, exchange = self._shards, ticket.exchange
        waited_s = now - ticket.moved_at
        if ticket.closed_at:
            if now - ticket.closed_at > CLOSING_S:
                ticket.cut("the shard moved, and the client did not close its WebSocket")
        elif shards.exclusive and waited_s > shards.drain_s:
            ticket.cut(f"the shard moved, and the response was not complete within {shards.drain_s:g} s")
        elif ticket.is_websocket():
            quiet_s = now - max(exchange.output_at, exchange.tunnel_input_at)
            if quiet_s >= QUIET_S or waited_s >= QUIET_WAIT_S:
                ticket.ask_to_reconnect()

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


def _was_sent(ticket: Ticket) -> bool:
    return ticket.exchange.upstream_connection() is not None
