"""Peer cache requests over dedicated connections, with a deadline per request and a circuit breaker per peer."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Mapping
from random import Random
from typing import TYPE_CHECKING, Final

from cachetools import FIFOCache
from msgspec.structs import replace

from agent.cache.peers.core.leases import LEASED, WAIT
from agent.cache.peers.core.messages import FILL, RELEASE, PeerRequest, PeerResponse, Unreadable, decode, encode
from agent.core.breaker import CircuitBreaker
from agent.core.breaker_config import Breaker
from agent.core.host_port import Place
from agent.runtime.log import Logger
from agent.runtime.peers.transport import PeerTransport
from agent.runtime.peers.wire import SERVICE, Frame
from agent.runtime.request_table import RequestTable, fail

if TYPE_CHECKING:
    from agent.runtime.tls.mutual import MutualTls

GROUP: Final = "cache"
LINKS_MAX: Final = 64
"""Connections kept, to the most recently used peers. With no more peers than this, all stay connected."""
IN_FLIGHT_MAX: Final = 1_024
"""In-flight requests per peer."""
ABANDONED_MAX: Final = 4_096
BREAKER: Final = Breaker(window=1.0, requests_min=4, error_rate=0.5, open_for=0.5, probes=1)
"""Opens for half a second when half of at least four requests in a second fail, then allows one probe."""

Reply = Callable[[PeerResponse], None]


class PeerRequestError(Exception):
    """A request got no response. `reason` is unreachable, timeout, open, busy or stopped."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class _PendingRequest:
    __slots__ = ("answer", "interim", "peer")

    def __init__(self, peer: str, loop: asyncio.AbstractEventLoop) -> None:
        self.peer = peer
        self.answer: asyncio.Future[PeerResponse] = loop.create_future()
        self.interim: asyncio.Future[None] = loop.create_future()
        """Resolved when the peer sends an interim `WAIT` response."""


class Channel:
    """`serve(peer, request, reply)` handles incoming requests and may reply later. `gone(peer)` reports an unreachable peer."""

    def __init__(
        self,
        cluster: str,
        name: str,
        serve: Callable[[str, PeerRequest, Reply], None],
        gone: Callable[[str], None],
        log: Logger,
        random: Random,
        keys: Callable[[], tuple[bytes, ...]],
        tls: MutualTls | None = None,
    ) -> None:
        self._serve = serve
        self._gone = gone
        self._loop = asyncio.get_running_loop()
        self.transport = PeerTransport(cluster, name, self._on_frames, self._on_unreachable, log, random, keys, tls)
        self.transport.on_connected = self._on_connected
        self._places: dict[str, Place] = {}
        self._used: OrderedDict[str, None] = OrderedDict()
        """Peers to stay connected to, most recently used last."""
        self._pending = RequestTable[_PendingRequest](random.getrandbits(40))
        self._abandoned: FIFOCache[int, PeerRequest] = FIFOCache(ABANDONED_MAX)
        """Abandoned fill requests. A fill lease that arrives late must be released, or other agents would wait for a load that never
        happens.
        """
        self._connecting: dict[str, asyncio.Future[None]] = {}
        self._down: set[str] = set()
        """Disconnected peers whose last connection attempt failed."""
        self._breakers: dict[str, CircuitBreaker] = {}

    async def start(self, place: Place) -> None:
        """Listen. Raises OSError if the address is in use."""
        await self.transport.start(place)

    async def stop(self) -> None:
        for peer in self._pending.peers():
            self._fail(peer, "stopped")
        await self.transport.stop()

    def know(self, places: Mapping[str, Place]) -> None:
        """Set the current peers and their addresses."""
        self._places = dict(places)
        for name in [name for name in self._used if name not in places]:
            del self._used[name]
        for name in [name for name in self._breakers if name not in places]:
            del self._breakers[name]
        self._down.intersection_update(places)
        if len(places) <= LINKS_MAX:
            for name in places:
                self._used.setdefault(name)
        self._update_connections()
        self.transport.recheck()

    def _update_connections(self) -> None:
        self.transport.want({name: self._places[name] for name in self._used})

    def states(self) -> dict[str, int]:
        """Return the state of each peer's breaker that is not closed."""
        return {name: breaker.state for name, breaker in self._breakers.items() if breaker.state}

    def may_request(self, peer: str) -> bool:
        """Whether the peer is known and its breaker would allow a request."""
        breaker = self._breakers.get(peer)
        return peer in self._places and (breaker is None or breaker.could_allow(self._loop.time()))

    # -- requests

    async def request(self, peer: str, request: PeerRequest, first_s: float, whole_s: float = 0.0) -> PeerResponse:
        """Send a request and return the response.

        `first_s` is the timeout for any response, including `WAIT`, and `whole_s` for the final one. Raises PeerRequestError.
        """
        now = self._loop.time()
        if peer not in self._places:
            raise PeerRequestError("unreachable")
        if len(self._pending.sent_to(peer)) >= IN_FLIGHT_MAX:
            raise PeerRequestError("busy")
        breaker = self._breakers.get(peer)
        if breaker is None:
            breaker = self._breakers[peer] = CircuitBreaker(BREAKER)
        if not breaker.allow(now):
            raise PeerRequestError("open")
        pending = _PendingRequest(peer, self._loop)
        number = self._pending.add(pending, peer)
        completed = False
        try:
            response = await self._ask(pending, replace(request, number=number), now + first_s, now + max(first_s, whole_s))
        except PeerRequestError as error:
            breaker.record(self._loop.time(), error.reason == "stopped", 0.0)
            raise
        except BaseException:  # the caller was cancelled
            breaker.release()
            raise
        else:
            completed = True
            breaker.record(self._loop.time(), ok=True, latency_s=0.0)
            return response
        finally:
            self._pending.remove(number)
            if request.kind == FILL and not completed:
                self._abandon(number, request, pending)

    def _abandon(self, number: int, request: PeerRequest, pending: _PendingRequest) -> None:
        self._abandoned[number] = request
        if pending.answer.done() and not pending.answer.cancelled() and pending.answer.exception() is None:
            self._on_late_response(pending.peer, replace(pending.answer.result(), number=number))  # it arrived just as the caller left

    def _on_late_response(self, peer: str, response: PeerResponse) -> None:
        """Handle the response to an abandoned request, releasing any lease it grants."""
        if response.outcome == WAIT:
            return  # the final response will follow
        request = self._abandoned.pop(response.number, None)
        if request is not None and response.outcome == LEASED:
            release = PeerRequest(0, RELEASE, request.space, request.key, response.token)
            self.transport.send(peer, Frame(GROUP, SERVICE, 0, 0, encode(release)))

    async def _ask(self, pending: _PendingRequest, request: PeerRequest, first_at: float, final_at: float) -> PeerResponse:
        peer = pending.peer
        try:
            async with asyncio.timeout_at(first_at):
                await self._connected(peer, pending)
                if not self.transport.send(peer, Frame(GROUP, SERVICE, 0, 0, encode(request))):
                    raise PeerRequestError("unreachable")
                await asyncio.wait((pending.answer, pending.interim), return_when=asyncio.FIRST_COMPLETED)
            if not pending.answer.done():
                async with asyncio.timeout_at(final_at):
                    await asyncio.wait((pending.answer,))
            if isinstance(error := pending.answer.exception(), PeerRequestError):
                raise PeerRequestError(error.reason)  # the traceback of `error` would hold `pending`, which holds `error`
            return pending.answer.result()
        except TimeoutError:
            raise PeerRequestError("timeout") from None

    async def _connected(self, peer: str, pending: _PendingRequest) -> None:
        self._used[peer] = None
        self._used.move_to_end(peer)
        if self.transport.connected(peer):
            return
        if peer in self._down:
            raise PeerRequestError("unreachable")  # the transport keeps reconnecting
        if len(self._used) > LINKS_MAX:
            self._used.popitem(last=False)
        self._update_connections()
        waiting = self._connecting.get(peer)
        if waiting is None:
            waiting = self._connecting[peer] = self._loop.create_future()
        await asyncio.wait((waiting, pending.answer), return_when=asyncio.FIRST_COMPLETED)
        if pending.answer.done():
            raise PeerRequestError("unreachable")

    def _fail(self, peer: str, reason: str) -> None:
        for pending in self._pending.sent_to(peer):
            fail(pending.answer, PeerRequestError(reason))

    # -- transport callbacks

    def _on_connected(self, peer: str) -> None:
        self._down.discard(peer)
        waiting = self._connecting.pop(peer, None)
        if waiting is not None and not waiting.done():
            waiting.set_result(None)

    def _on_unreachable(self, peer: str) -> None:
        if peer in self._used and not self.transport.connected(peer):
            self._down.add(peer)
        self._fail(peer, "unreachable")
        self._gone(peer)

    def _on_frames(self, peer: str, frames: list[Frame]) -> None:
        for frame in frames:
            if frame.group != GROUP or frame.channel != SERVICE:
                continue
            try:
                message = decode(frame.payload)
            except Unreadable:
                continue
            if isinstance(message, PeerRequest):
                self._serve(peer, message, lambda response, peer=peer, number=message.number: self._reply(peer, number, response))  # type: ignore[misc]
            else:
                self._on_response(peer, message)

    def _on_response(self, peer: str, response: PeerResponse) -> None:
        pending = self._pending.get(peer, response.number)
        if pending is None:
            self._on_late_response(peer, response)
            return
        if pending.answer.done():
            return
        if response.outcome == WAIT:
            if not pending.interim.done():
                pending.interim.set_result(None)
        else:
            pending.answer.set_result(response)

    def _reply(self, peer: str, number: int, response: PeerResponse) -> None:
        def send() -> None:
            self.transport.send(peer, Frame(GROUP, SERVICE, 0, 0, encode(replace(response, number=number))))

        self.transport.when_writable(peer, send)
