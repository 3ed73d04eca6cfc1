"""Runs operations at the owners of another cell, over the encrypted peer transport.

Every owner listens under its cell's name, so an address may be a load balancer. The owner that receives a call forwards it to the
partition's owner. A call is repeated if its connection is lost, so a handler that writes needs an idempotency key.
"""

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from random import Random
from typing import Final

from msgspec import MsgspecError, Raw, Struct
from msgspec.msgpack import Decoder, encode

from agent.cluster.discovery import parse_place
from agent.documents.cells.config import PORT, CellsConfig
from agent.documents.forwarding.forwarder import Forwarder, Operation, Outcome
from agent.documents.forwarding.rpc import PeerLostError, Rpc
from agent.documents.residency import CELL_UNAVAILABLE
from agent.runtime.api.errors import NO, UNKNOWN, ApiError
from agent.runtime.log import Logger
from agent.runtime.peers.transport import PeerTransport
from agent.runtime.peers.wire import SERVICE, Frame, PeerError
from agent.runtime.ticks import next_tick

PROTOCOL: Final = "cells.1"
PING_INTERVAL_S: Final = 2.0
PING_TIMEOUT_S: Final = 5.0
RECONNECT_S: Final = 4.0
"""For this long after a cell was lost, calls wait for a new connection. After that they fail at once."""
RETRY_S: Final = 0.05
_PING: Final = "ping"


class _Request(Struct, frozen=True, array_like=True):
    partition: int | None
    query: bytes
    timeout_s: float


_decode_request = Decoder(_Request).decode
_decode_outcome = Decoder(Outcome).decode


class _Channel:
    """A peer transport that carries requests: the listener, or the connection to one address."""

    def __init__(
        self,
        directory: str,
        keys: Callable[[], tuple[bytes, ...]],
        serve: Callable[[str, str, bytes], Awaitable[bytes]],
        log: Logger,
        name: str,
    ) -> None:
        self.connected: set[str] = set()
        self.on_forwarded: Callable[[str, bytes], None] = lambda peer, payload: None
        self.on_lost: Callable[[str], None] = lambda peer: None
        self.round_trip_s = inf
        # Cells that disagree about the directory fail the handshake.
        self.transport = PeerTransport(f"cells of {directory}", name, self._on_frames, self.on_unreachable, log, Random(), keys)
        self.transport.on_connected = self._on_connected
        self.transport.announces_renewals = False
        self.rpc = Rpc(self, serve, log)

    def forward(self, peer: str, payload: bytes) -> bool:
        return self.transport.send(peer, Frame(PROTOCOL, SERVICE, 0, 0, payload))

    def guard_for(self, peer: str) -> None:
        """Only owners have the cells' keys, so every peer is trusted."""

    def _on_connected(self, peer: str) -> None:
        self.connected.add(peer)
        self.rpc.abandon(peer)  # a renewed connection may lead to another owner

    def on_unreachable(self, peer: str) -> None:
        if not self.transport.connected(peer):
            self.connected.discard(peer)
        self.on_lost(peer)

    def _on_frames(self, peer: str, frames: list[Frame]) -> None:
        try:
            for frame in frames:
                self.on_forwarded(peer, frame.payload)
        except MsgspecError as error:
            raise PeerError("malformed", f"cells: {error}") from None


class Links:
    """This owner's connections to the other cells."""

    def __init__(self, config: CellsConfig, keys: Callable[[], tuple[bytes, ...]], forwarder: Forwarder, log: Logger) -> None:
        self._config = config
        self._forwarder = forwarder
        self._loop = asyncio.get_running_loop()
        self._new_channel = partial(_Channel, config.directory, keys, self._serve, log)
        self._listener = self._new_channel(config.name)
        self._addresses: Mapping[str, tuple[str, ...]] = {}
        self._channels: dict[tuple[str, str], tuple[_Channel, asyncio.Task[None]]] = {}
        """By cell and address."""
        self._seen_at: dict[str, float] = {}
        """When each cell was last connected, or else was configured."""

    async def listen(self) -> None:
        """Raises OSError."""
        await self._listener.transport.start(parse_place(self._config.bind, PORT))

    def connect(self, addresses: Mapping[str, tuple[str, ...]]) -> None:
        """Keep connections to exactly these cells."""
        self._addresses = addresses
        wanted = {(cell, address) for cell, several in addresses.items() for address in several}
        for unwanted in self._channels.keys() - wanted:
            _, task = self._channels.pop(unwanted)
            task.cancel()
        for cell, address in wanted - self._channels.keys():
            channel = self._new_channel(f"{self._config.name}/{secrets.token_hex(6)}")
            self._channels[cell, address] = channel, asyncio.create_task(self._keep(cell, address, channel))
            self._seen_at[cell] = self._loop.time()

    async def stop(self) -> None:
        tasks = [task for _, task in self._channels.values()]
        self.connect({})
        await asyncio.gather(self._listener.transport.stop(), *tasks, return_exceptions=True)

    async def _keep(self, cell: str, address: str, channel: _Channel) -> None:
        try:
            while True:
                channel.transport.want({cell: parse_place(address, PORT)})
                await next_tick(PING_INTERVAL_S)
                channel.transport.recheck()
                self._listener.transport.recheck()
                await self._ping(cell, channel)
        finally:
            await channel.transport.stop()

    async def _ping(self, cell: str, channel: _Channel) -> None:
        """Measure the round trip, and drop a connection whose owner hangs."""
        sent_at = self._loop.time()
        try:
            async with asyncio.timeout(PING_TIMEOUT_S):
                await channel.rpc.call(cell, _PING, b"")
        except PeerLostError:
            return
        except TimeoutError:
            channel.transport.want({})
            return
        self._seen_at[cell] = self._loop.time()
        channel.round_trip_s = self._loop.time() - sent_at

    def _channel_to(self, cell: str) -> _Channel | None:
        for address in self._addresses.get(cell, ()):
            channel, _ = self._channels[cell, address]
            if channel.connected:
                return channel
        return None

    def is_connected(self, cell: str) -> bool:
        return self._channel_to(cell) is not None

    def round_trip_s(self, cell: str) -> float:
        channel = self._channel_to(cell)
        return inf if channel is None else channel.round_trip_s

    async def call[Q, R](self, cell: str, partition: int | None, operation: Operation[Q, R], query: Callable[[], Q], deadline: float) -> R:
        """Run an operation at the partition's owner, or with None at any. Each attempt makes a new query. Raises ApiError."""
        applied = NO
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                while (channel := await self._wait_connected(cell)) is not None:
                    applied = UNKNOWN
                    request = _Request(partition, encode(query()), deadline - self._loop.time())
                    with suppress(PeerLostError):
                        return _result_of(operation, await channel.rpc.call(cell, operation.name, encode(request)))
                    await asyncio.sleep(RETRY_S)
        raise ApiError(503, CELL_UNAVAILABLE, f"cell {cell} does not respond; see `pilotfish cells status`", applied)

    async def _wait_connected(self, cell: str) -> _Channel | None:
        give_up_at = self._seen_at.get(cell, -inf) + PING_INTERVAL_S + RECONNECT_S
        while not self.is_connected(cell) and self._loop.time() < give_up_at:  # noqa: ASYNC110
            await asyncio.sleep(RETRY_S)
        return self._channel_to(cell)

    async def _serve(self, peer: str, name: str, payload: bytes) -> bytes:
        if name == _PING:
            return b""
        request = _decode_request(payload)
        partition = self._forwarder.home() if request.partition is None else request.partition
        try:
            operation, _ = self._forwarder.handler_of(name)
            query = operation.decode_query(request.query)
            result = await self._forwarder.call(partition, operation, query, self._loop.time() + request.timeout_s)
        except ApiError as error:
            return encode(Outcome(error=(error.status, error.code, error.detail, error.applied, error.more)))
        return encode(Outcome(Raw(encode(result))))


def _result_of[Q, R](operation: Operation[Q, R], response: bytes) -> R:
    outcome = _decode_outcome(response)
    if outcome.error is None:
        return operation.decode_result(outcome.result)
    status, code, detail, applied, more = outcome.error
    if code == "stopped":
        raise PeerLostError
    raise ApiError(status, code, detail, applied, **more)
