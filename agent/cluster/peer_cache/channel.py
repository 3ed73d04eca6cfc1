"""Peer cache requests over dedicated connections, with a deadline per request and a circuit breaker per peer."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Mapping
from random import Random
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from agent.core.peer_cache.leases import LEASED, WAIT
from agent.core.peer_cache.messages import FILL, RELEASE, PeerRequest, PeerResponse, Unreadable, decode, encode
from agent.core.routing.breaker import CircuitBreaker
from agent.core.routing.config import Breaker
from agent.core.swim.messages import Place
from agent.runtime.log import Logger
from agent.runtime.peers.transport import PeerTransport
from agent.runtime.peers.wire import SERVICE, Frame

if TYPE_CHECKING:
    from agent.runtime.transport.tls import MutualTls

GROUP: Final = "cache"
LINKS_MAX: Final = 64
"""Peers that a connection is kept to, those that were asked last; in a fleet of no more, all of them at all times."""
IN_FLIGHT_MAX: Final = 1_024
"""Questions to one peer that have no answer yet."""
GIVEN_UP_MAX: Final = 4_096
BREAKER: Final = Breaker(window=1.0, requests_min=4, error_rate=0.5, open_for=0.5, probes=1)
"""Four questions that came to nothing within a second, and the peer is asked no more for half a second; then one tries."""

Reply = Callable[[PeerResponse], None]


class PeerRequestError(Exception):
    """There is no answer. `reason`: unreachable, timeout, open, busy, stopped."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason


class _PendingRequest:
    __slots__ = ("answer", "heard", "peer")

    def __init__(self, peer: str, loop: asyncio.AbstractEventLoop) -> None:
        self.peer = peer
        self.answer: asyncio.Future[PeerResponse] = loop.create_future()
        self.heard: asyncio.Future[None] = loop.create_future()
        """The peer has the question, and says that it takes a while."""


class Channel:
    """`serve(peer, question, reply)` answers what others ask, at once or later; `gone(peer)`: nothing leads to that peer any more."""

    def __init__(
        self,
        cluster: str,
        name: str,
        serve: Callable[[str, PeerRequest, Reply], None],
        gone: Callable[[str], None],
        log: Logger,
        random: Random,
        keys: Callable[[], tuple[bytes, ...]],
        tls: "MutualTls | None" = None,
    ) -> None:
        self._serve = serve
        self._gone = gone
        self._random = random
        self._loop = asyncio.get_running_loop()
        self.transport = PeerTransport(cluster, name, self._on_frames, self._on_unreachable, log, random, keys, tls)
        self.transport.on_connected = self._on_connected
        self._places: dict[str, Place] = {}
        self._used: OrderedDict[str, None] = OrderedDict()
        """Peers to keep a connection to, the latest asked last."""
        self._asked: dict[int, _PendingRequest] = {}
        self._given_up: OrderedDict[int, PeerRequest] = OrderedDict()
        """Wishes that nobody waits for any more: where leave to load comes all the same, it has to be given back, or all others would wait
        for what nobody loads."""
        self._in_flight: dict[str, int] = {}
        self._connecting: dict[str, asyncio.Future[None]] = {}
        self._down: set[str] = set()
        """Peers to which no connection leads and the latest try to make one failed."""
        self._breakers: dict[str, CircuitBreaker] = {}
        self._last = random.getrandbits(40)
        self.unreadable = 0

    async def start(self, place: Place) -> None:
        """Raises OSError where the place is taken."""
        await self.transport.start(place)

    async def stop(self) -> None:
        for number in list(self._asked):
            self._fail(number, "stopped")
        await self.transport.stop()

    def know(self, places: Mapping[str, Place]) -> None:
        """These peers are there, and hear questions at these places."""
        self._places = dict(places)
        for name in [name for name in self._used if name not in places]:
            del self._used[name]
        for name in [name for name in self._breakers if name not in places]:
            del self._breakers[name]
        self._down.intersection_update(places)
        if len(places) <= LINKS_MAX:
            for name in places:
                self._used.setdefault(name)
        self._want()
        self.transport.recheck()

    def _want(self) -> None:
        self.transport.want({name: self._places[name] for name in self._used})

    def states(self) -> dict[str, int]:
        """Peers whose breaker is not closed, and how it stands."""
        return {name: breaker.state for name, breaker in self._breakers.items() if breaker.state}

    def may_ask(self, peer: str) -> bool:
        """Whether a question to this peer has a chance."""
        breaker = self._breakers.get(peer)
        return peer in self._places and (breaker is None or breaker.could_allow(self._loop.time()))

    # -- asking

    async def ask(self, peer: str, question: PeerRequest, first_s: float, whole_s: float = 0.0) -> PeerResponse:
        """The peer's answer. first_s: until it must have said something, if only that it takes a while; whole_s: until it must have said
        all. Raises AskError."""
        now = self._loop.time()
        if peer not in self._places:
            raise PeerRequestError("unreachable")
        if self._in_flight.get(peer, 0) >= IN_FLIGHT_MAX:
            raise PeerRequestError("busy")
        breaker = self._breakers.get(peer)
        if breaker is None:
            breaker = self._breakers[peer] = CircuitBreaker(BREAKER)
        if not breaker.allow(now):
            raise PeerRequestError("open")
        self._last += 1
        number = self._last
        asked = self._asked[number] = _PendingRequest(peer, self._loop)
        self._in_flight[peer] = self._in_flight.get(peer, 0) + 1
        taken = False
        try:
            answer = await self._ask(asked, replace(question, number=number), now + first_s, now + max(first_s, whole_s))
        except PeerRequestError as error:
            breaker.record(self._loop.time(), error.reason == "stopped", 0.0)
            raise
        except BaseException:  # whoever asked has left
            breaker.release()
            raise
        else:
            taken = True
            breaker.record(self._loop.time(), True, 0.0)
            return answer
        finally:
            self._asked.pop(number, None)
            if question.kind == FILL and not taken:
                self._give_up(number, question, asked)
            self._in_flight[peer] -= 1
            if not self._in_flight[peer]:
                del self._in_flight[peer]

    def _give_up(self, number: int, question: PeerRequest, asked: _PendingRequest) -> None:
        self._given_up[number] = question
        if len(self._given_up) > GIVEN_UP_MAX:
            self._given_up.popitem(last=False)
        if asked.answer.done() and not asked.answer.cancelled() and asked.answer.exception() is None:
            self._come_late(asked.peer, replace(asked.answer.result(), number=number))  # at the very moment in which the asker left

    def _come_late(self, peer: str, answer: PeerResponse) -> None:
        """Nobody waits for this answer."""
        if answer.outcome == WAIT:
            return  # there will be another
        question = self._given_up.pop(answer.number, None)
        if question is not None and answer.outcome == LEASED:
            release = PeerRequest(0, RELEASE, question.space, question.key, answer.token)
            self.transport.send(peer, Frame(GROUP, SERVICE, 0, 0, encode(release)))

    async def _ask(self, asked: _PendingRequest, question: PeerRequest, first_at: float, whole_at: float) -> PeerResponse:
        peer = asked.peer
        try:
            async with asyncio.timeout_at(first_at):
                await self._connected(peer, asked)
                if not self.transport.send(peer, Frame(GROUP, SERVICE, 0, 0, encode(question))):
                    raise PeerRequestError("unreachable")
                await asyncio.wait((asked.answer, asked.heard), return_when=asyncio.FIRST_COMPLETED)
            if not asked.answer.done():
                async with asyncio.timeout_at(whole_at):
                    await asyncio.shield(asked.answer)
            return asked.answer.result()
        except TimeoutError:
            raise PeerRequestError("timeout") from None

    async def _connected(self, peer: str, asked: _PendingRequest) -> None:
        self._used[peer] = None
        self._used.move_to_end(peer)
        if self.transport.connected(peer):
            return
        if peer in self._down:
            raise PeerRequestError("unreachable")  # the transport goes on trying
        if len(self._used) > LINKS_MAX:
            self._used.popitem(last=False)
        self._want()
        waiting = self._connecting.get(peer)
        if waiting is None:
            waiting = self._connecting[peer] = self._loop.create_future()
        await asyncio.wait((waiting, asked.answer), return_when=asyncio.FIRST_COMPLETED)
        if asked.answer.done():
            raise PeerRequestError("unreachable")

    def _fail(self, number: int, reason: str) -> None:
        asked = self._asked.get(number)
        if asked is not None and not asked.answer.done():
            asked.answer.set_exception(PeerRequestError(reason))
            asked.answer.exception()  # whoever waits sees it; nobody need

    # -- what the transport tells

    def _on_connected(self, peer: str) -> None:
        self._down.discard(peer)
        waiting = self._connecting.pop(peer, None)
        if waiting is not None and not waiting.done():
            waiting.set_result(None)

    def _on_unreachable(self, peer: str) -> None:
        if not self.transport.connected(peer):
            self._down.add(peer)
        for number in [number for number, asked in self._asked.items() if asked.peer == peer]:
            self._fail(number, "unreachable")
        self._gone(peer)

    def _on_frames(self, peer: str, frames: list[Frame]) -> None:
        for frame in frames:
            if frame.group != GROUP or frame.channel != SERVICE:
                continue
            try:
                message = decode(frame.payload)
            except Unreadable:
                self.unreadable += 1
                continue
            if isinstance(message, PeerRequest):
                self._serve(peer, message, lambda answer, peer=peer, number=message.number: self._reply(peer, number, answer))  # type: ignore[misc]
            else:
                self._take(peer, message)

    def _take(self, peer: str, answer: PeerResponse) -> None:
        asked = self._asked.get(answer.number)
        if asked is None:
            self._come_late(peer, answer)
            return
        if asked.peer != peer or asked.answer.done():
            return
        if answer.outcome == WAIT:
            if not asked.heard.done():
                asked.heard.set_result(None)
        else:
            asked.answer.set_result(answer)

    def _reply(self, peer: str, number: int, answer: PeerResponse) -> None:
        self.transport.send(peer, Frame(GROUP, SERVICE, 0, 0, encode(replace(answer, number=number))))
