"""Reaches an owner through a third agent, when only the direct path to it is broken."""

import asyncio
from collections import Counter
from random import choice
from typing import Final

from msgspec import Struct
from msgspec.msgpack import Decoder, encode

from agent.documents.forwarding.rpc import PeerLostError, Rpc
from agent.documents.partitions.leases import LEASE_S
from agent.documents.replication.members import is_member
from agent.documents.replication.network import CONGESTED_BYTES, Network
from agent.documents.replication.streams import region_of
from agent.runtime.sockets import retransmissions, unanswered_probes

OPERATION: Final = "relay"
RELAYED: Final = "relayed"
"""From a relay to the owner: a request that names its sender, so that the owner can notify it or check its grants."""
_NOTIFY: Final = "relay.notify"
_VIA: Final = " via "
RELAY_AFTER_S: Final = LEASE_S + 0.5
"""A dead owner has lost its partitions by then. Until then, relayed retries would only burden the others."""
STALLED_RETRANSMISSIONS: Final = 4
"""They take about as long. The kernel closes such a connection only after ten seconds."""
STALLED_PROBES: Final = 2
"""On an idle connection, the kernel sends the second keepalive probe after seven seconds."""
CHECK_S: Final = 0.25
WATCH_S: Final = 1.0


class _Request(Struct):
    peer: str
    """The agent at the far end of the relay."""
    operation: str
    payload: bytes
    subscribes: bool = False


class _Response(Struct):
    payload: bytes | None
    """None if the relay has lost the owner too."""


_decode_request = Decoder(_Request).decode
_decode_response = Decoder(_Response).decode


def unwrap(relay: str, payload: bytes) -> tuple[str, str, bytes]:
    """The route back to the sender, the operation and the payload of a `RELAYED` request. `Relay.notify` accepts that route as a peer."""
    request = _decode_request(payload)
    return f"{request.peer}{_VIA}{relay}", request.operation, request.payload


def first_hop(route: str) -> str:
    return route.rpartition(_VIA)[2]


class Relay:
    """Calls an agent directly, or through a third one while the direct link is down."""

    def __init__(self, network: Network, rpc: Rpc) -> None:
        self._network = network
        self._rpc = rpc
        self._loop = asyncio.get_running_loop()
        self._missed_since: dict[str, float] = {}
        self._checked_at: dict[str, float] = {}
        self._stalled: set[str] = set()
        self._working: dict[str, str] = {}
        """The agent through which each owner was last reached."""
        self._waiting: Counter[str] = Counter()
        """By peer, the number of calls in flight."""
        self._watch: asyncio.TimerHandle | None = None
        rpc.listeners[_NOTIFY] = self._pass_notification

    def can_reach(self, owner: str) -> bool:
        """Whether `call` is worth trying."""
        now = self._loop.time()
        if owner in self._network.connected:
            self._check_connection(owner, now)
            return True
        return owner in self._stalled or now - self._missed_since.setdefault(owner, now) > RELAY_AFTER_S

    def _has_working_link(self, peer: str) -> bool:
        if peer not in self._network.connected:
            return False
        self._check_connection(peer, self._loop.time())
        return peer not in self._stalled

    def _check_connection(self, owner: str, now: float) -> None:
        if now - self._checked_at.get(owner, 0.0) < CHECK_S:
            return
        self._checked_at[owner] = now
        self._missed_since.pop(owner, None)
        socket = self._network.transport.socket_to(owner)
        if retransmissions(socket) < STALLED_RETRANSMISSIONS and unanswered_probes(socket) < STALLED_PROBES:
            self._stalled.discard(owner)
        elif owner not in self._stalled:
            self._stalled.add(owner)
            self._rpc.abandon(owner)  # the callers retry through a relay

    async def call(self, owner: str, operation: str, payload: bytes, *, subscribes: bool = False) -> bytes:
        """Directly if possible. If the call `subscribes`, the owner's notifications take the same path back. Raises PeerLostError."""
        is_worth_trying = self.can_reach(owner)
        if not is_worth_trying or (owner in self._network.connected and owner not in self._stalled):
            return await self._call_directly(owner, operation, payload)
        relay = self._choose(owner)
        response = await self._call_directly(relay, OPERATION, encode(_Request(owner, operation, payload, subscribes)))
        if (result := _decode_response(response).payload) is not None:
            self._working[owner] = relay
            return result
        self._working.pop(owner, None)
        raise PeerLostError

    async def _call_directly(self, peer: str, operation: str, payload: bytes) -> bytes:
        """No further request may follow this one, so a timer must notice that its connection has stalled."""
        self._waiting[peer] += 1
        if self._watch is None:
            self._watch = self._loop.call_later(WATCH_S, self._check_waiting_calls)
        try:
            return await self._rpc.call(peer, operation, payload)
        finally:
            self._waiting[peer] -= 1

    def _check_waiting_calls(self) -> None:
        """Keepalives are too slow when only one direction is broken, because each of the peer's retransmissions restarts their timer."""
        self._waiting = +self._waiting
        for peer in self._waiting:
            self._rpc.ping(peer)
            self.can_reach(peer)
        self._watch = self._loop.call_later(WATCH_S, self._check_waiting_calls) if self._waiting else None

    def notify(self, route: str, operation: str, payload: bytes) -> None:
        peer, _, relay = route.partition(_VIA)
        if relay:
            self._rpc.notify(relay, _NOTIFY, encode(_Request(peer, operation, payload)))
        else:
            self._rpc.notify(peer, operation, payload)

    def _pass_notification(self, payload: bytes) -> None:
        request = _decode_request(payload)
        if self._network.transport.waiting_bytes(request.peer) <= CONGESTED_BYTES:  # the subscriber notices a gap, and catches up
            self._rpc.notify(request.peer, request.operation, request.payload)

    def _choose(self, owner: str) -> str:
        connected = self._network.connected
        if owner in self._working and self._has_working_link(self._working[owner]):
            return self._working[owner]
        neighbours = [name for name in connected if name != owner and region_of(name) == region_of(owner)]
        neighbours = [name for name in neighbours if not is_member(name)]  # a relay sees all that it carries
        neighbours = list(filter(self._has_working_link, neighbours))
        if not neighbours:
            raise PeerLostError
        return choice(neighbours)

    async def serve(self, sender: str, payload: bytes) -> bytes:
        """Pass another agent's request on, over a direct connection only."""
        request = _decode_request(payload)
        if not self._has_working_link(request.peer):
            return encode(_Response(None))
        operation, content = request.operation, request.payload
        if request.subscribes or is_member(sender):
            operation, content = RELAYED, encode(_Request(sender, operation, content))
        try:
            return encode(_Response(await self._call_directly(request.peer, operation, content)))
        except PeerLostError:
            return encode(_Response(None))
