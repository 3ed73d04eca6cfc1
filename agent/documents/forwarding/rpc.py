"""Requests, responses and notifications between the agents of one region, or of two cells."""

import asyncio
import traceback
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator
from random import getrandbits
from typing import Final, Protocol

from msgspec import Struct
from msgspec.msgpack import Decoder, encode

from agent.documents.replication.members import MemberGuard
from agent.runtime.byte_budget import SMALL_REQUEST_BYTES, ByteBudget, Use
from agent.runtime.log import Logger
from agent.runtime.peers.transport import PeerTransport
from agent.runtime.request_table import RequestTable, fail

CHUNK_BYTES: Final = 256 * 1024
WINDOW_BYTES: Final = 4 * 1024 * 1024
"""The large requests that one peer works on at a time. A burst waits at its sender, and not before other agents' requests."""


class PeerLostError(Exception):
    """The peer may or may not have run the request."""


class Part(Struct, frozen=True, array_like=True):
    """A piece of a request or a response. A request without an operation cancels the earlier one with its ID."""

    id: int
    is_response: bool
    operation: str
    data: bytes
    index: int = 0
    is_last: bool = True


_decode_part = Decoder(Part).decode


def _parts(number: int, *, is_response: bool, operation: str, data: bytes) -> Iterator[bytes]:
    for index, start in enumerate(range(0, len(data) or 1, CHUNK_BYTES)):
        end = start + CHUNK_BYTES
        yield encode(Part(number, is_response, operation, data[start:end], index, end >= len(data)))


class Carrier(Protocol):
    """The connections that carry the parts."""

    connected: set[str]
    on_forwarded: Callable[[str, bytes], None]
    on_lost: Callable[[str], None]

    @property
    def transport(self) -> PeerTransport: ...
    def forward(self, peer: str, payload: bytes) -> bool: ...
    def guard_for(self, peer: str) -> MemberGuard | None: ...


class Rpc:
    """Carries requests and their responses between agents.

    `serve(peer, operation, payload)` produces each response. `listeners` take the operations that have none.
    """

    def __init__(self, network: Carrier, serve: Callable[[str, str, bytes], Awaitable[bytes]], log: Logger) -> None:
        self._network = network
        self._serve = serve
        self.listeners: dict[str, Callable[[bytes], None]] = {}
        self._log = log
        self._loop = asyncio.get_running_loop()
        self._calls = RequestTable[asyncio.Future[bytes]](getrandbits(48))
        self._serving: dict[str, dict[int, asyncio.Task[None]]] = {}
        self._pieces: dict[str, dict[tuple[bool, int], list[bytes]]] = {}
        self._windows: dict[str, ByteBudget] = defaultdict(lambda: ByteBudget(WINDOW_BYTES))
        self._turns: dict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        """Large messages go to a peer one at a time, so that it holds the parts of only one."""
        network.on_forwarded = self._on_part
        network.on_lost = self._on_lost

    async def call(self, peer: str, operation: str, payload: bytes) -> bytes:
        """Send a request, and return its response. Raises PeerLostError."""
        if len(payload) <= SMALL_REQUEST_BYTES or peer not in self._network.connected:
            return await self._call(peer, operation, payload)
        claim = await self._windows[peer].acquire(Use.REQUEST, len(payload))
        try:
            return await self._call(peer, operation, payload)
        finally:
            claim.release()

    async def _call(self, peer: str, operation: str, payload: bytes) -> bytes:
        if peer not in self._network.connected:
            raise PeerLostError
        future: asyncio.Future[bytes] = self._loop.create_future()
        number = self._calls.add(future, peer)
        try:
            await self._send(peer, number, is_response=False, operation=operation, data=payload)
            return await future
        finally:
            self._calls.remove(number)
            if not future.done() or future.cancelled():
                self._pieces.get(peer, {}).pop((True, number), None)
                self._network.forward(peer, encode(Part(number, is_response=False, operation="", data=b"")))
            del future  # its error's traceback holds this frame and the callers', whose responses would wait for a garbage collection

    def notify(self, peer: str, operation: str, payload: bytes) -> None:
        """Send a request that has no response. It is lost if the connection is."""
        for part in _parts(self._calls.next_number(), is_response=False, operation=operation, data=payload):
            self._network.forward(peer, part)

    def ping(self, peer: str) -> None:
        """Send a few bytes that only the peer's kernel acknowledges. They cancel an unknown call, so every release ignores them."""
        self.notify(peer, "", b"")

    def abandon(self, peer: str) -> None:
        """Stop waiting for this peer's responses."""
        for future in self._calls.sent_to(peer):
            fail(future, PeerLostError())

    async def finish(self, timeout_s: float) -> None:
        if tasks := [task for serving in self._serving.values() for task in serving.values()]:
            await asyncio.wait(tasks, timeout=timeout_s)

    async def _send(self, peer: str, number: int, *, is_response: bool, operation: str, data: bytes) -> None:
        parts = _parts(number, is_response=is_response, operation=operation, data=data)
        if len(data) <= SMALL_REQUEST_BYTES:
            self._network.forward(peer, next(parts))
            return
        async with self._turns[peer]:
            for part in parts:
                if self._network.transport.waiting_bytes(peer):
                    has_room = asyncio.Event()
                    self._network.transport.when_writable(peer, has_room.set)
                    await has_room.wait()
                self._network.forward(peer, part)

    def _on_part(self, peer: str, payload: bytes) -> None:
        part = _decode_part(payload)
        data = part.data
        if part.index or not part.is_last:
            unfinished = self._pieces.setdefault(peer, {})
            pieces = unfinished.pop((part.is_response, part.id), [])
            if part.index != len(pieces):
                return  # the connection was replaced, or the call cancelled
            pieces.append(data)
            if not part.is_last:
                unfinished[part.is_response, part.id] = pieces
                return
            data = b"".join(pieces)
        if part.is_response:
            future = self._calls.get(peer, part.id)
            if future is not None and not future.done():
                future.set_result(data)
        elif part.operation in self.listeners:
            self._on_notification(peer, part.operation, data)
        elif part.operation:
            serving = self._serving.setdefault(peer, {})
            serving[part.id] = self._loop.create_task(self._respond(peer, part, data, serving))
        elif task := self._serving.get(peer, {}).pop(part.id, None):
            task.cancel()
        else:
            self._pieces.get(peer, {}).pop((False, part.id), None)

    def _on_notification(self, peer: str, operation: str, data: bytes) -> None:
        if guard := self._network.guard_for(peer):
            guard.record_refusal(peer, operation)
        else:
            self.listeners[operation](data)

    async def _respond(self, peer: str, part: Part, data: bytes, serving: dict[int, asyncio.Task[None]]) -> None:
        try:
            await self._send(peer, part.id, is_response=True, operation="", data=await self._serve(peer, part.operation, data))
        except Exception:
            self._log.error("documents_request_failed", text=traceback.format_exc())
        finally:
            serving.pop(part.id, None)

    def _on_lost(self, peer: str) -> None:
        self.abandon(peer)
        self._pieces.pop(peer, None)
        if peer not in self._network.connected:
            self._windows.pop(peer, None)
            self._turns.pop(peer, None)
            for task in self._serving.pop(peer, {}).values():
                task.cancel()
