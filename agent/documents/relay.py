"""Reaches an owner through a third agent, when only the direct path to it is broken."""

import asyncio
from contextlib import suppress
from random import choice
from typing import Final

from msgspec import DecodeError, Struct
from msgspec.msgpack import Decoder, encode

from agent.documents.partitions.leases import LEASE_S
from agent.documents.replication.network import Network
from agent.documents.replication.streams import region_of
from agent.documents.rpc import PeerLostError, Rpc
from agent.runtime.sockets import retransmissions

OPERATION: Final = "relay"
RELAY_AFTER_S: Final = LEASE_S + 0.5
"""A dead owner has lost its partitions by then. Until then, relayed retries would only burden the others."""
STALLED_RETRANSMISSIONS: Final = 4
"""They take about as long. The kernel closes such a connection only after ten seconds."""
CHECK_S: Final = 0.25


class _Request(Struct):
    owner: str
    operation: str
    payload: bytes


class _Response(Struct):
    payload: bytes | None
    """None if the relay has lost the owner too."""


_decode_request = Decoder(_Request).decode
_decode_response = Decoder(_Response).decode


class Relay:
    def __init__(self, network: Network, rpc: Rpc) -> None:
        self._network = network
        self._rpc = rpc
        self._loop = asyncio.get_running_loop()
        self._missed_since: dict[str, float] = {}
        self._checked_at: dict[str, float] = {}
        self._stalled: set[str] = set()
        self._working: dict[str, str] = {}
        """The agent through which each owner was last reached."""

    def can_reach(self, owner: str) -> bool:
        """Whether `call` is worth trying."""
        now = self._loop.time()
        if owner in self._network.connected:
            self._check_connection(owner, now)
            return True
        return owner in self._stalled or now - self._missed_since.setdefault(owner, now) > RELAY_AFTER_S

    def _check_connection(self, owner: str, now: float) -> None:
        if now - self._checked_at.get(owner, 0.0) < CHECK_S:
            return
        self._checked_at[owner] = now
        self._missed_since.pop(owner, None)
        if retransmissions(self._network.transport.socket_to(owner)) >= STALLED_RETRANSMISSIONS:
            self._stalled.add(owner)
        else:
            self._stalled.discard(owner)

    async def call(self, owner: str, operation: str, payload: bytes) -> bytes:
        """Directly if possible. Raises PeerLostError."""
        is_worth_trying = self.can_reach(owner)
        if not is_worth_trying or (owner in self._network.connected and owner not in self._stalled):
            return await self._rpc.call(owner, operation, payload)
        relay = self._choose(owner)
        response = await self._rpc.call(relay, OPERATION, encode(_Request(owner, operation, payload)))
        with suppress(DecodeError):  # an older agent does not know the operation
            if (result := _decode_response(response).payload) is not None:
                self._working[owner] = relay
                return result
        self._working.pop(owner, None)
        raise PeerLostError

    def _choose(self, owner: str) -> str:
        connected = self._network.connected
        if self._working.get(owner) in connected:
            return self._working[owner]
        neighbours = [name for name in connected if name != owner and region_of(name) == region_of(owner)]
        if not neighbours:
            raise PeerLostError
        return choice(neighbours)

    async def serve(self, payload: bytes) -> bytes:
        """Pass another agent's request on, over a direct connection only."""
        request = _decode_request(payload)
        try:
            return encode(_Response(await self._rpc.call(request.owner, request.operation, request.payload)))
        except PeerLostError:
            return encode(_Response(None))
