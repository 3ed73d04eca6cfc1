"""The peer cache service: finds the owner of a key and queries it."""

import asyncio
import time
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Final

from agent.cluster.peer_cache.channel import Channel, PeerRequestError
from agent.cluster.peer_cache.owner import CacheSpace, KeyOwner
from agent.cluster.peer_cache.stats import PeerCacheStats
from agent.core.gossip.facts import CacheSharing, encode
from agent.core.peer_cache.interfaces import ALONE, UNHEARD, Outcome
from agent.core.peer_cache.leases import FOUND, LEASED, NOT_MINE, PASS, WAIT
from agent.core.peer_cache.messages import (
    BODY_BYTES_MAX,
    FILL,
    HOTTEST,
    LOOK,
    OFFER,
    RELEASE,
    STORED,
    PeerRequest,
    PeerResponse,
    Unreadable,
    decode_page,
)
from agent.core.peer_cache.ring import Ring
from agent.core.swim.messages import Place

if TYPE_CHECKING:
    from agent.cluster.config import ClusterPeers
    from agent.cluster.node import ClusterNode

LOOK_S: Final = 0.1
"""Who is there is looked at so often, where it changed."""
RINGS_MAX: Final = 64
"""Sets of members that a ring is kept for: agents share different services."""
TASKS_MAX: Final = 4_096
"""Words to homes that are on their way. What is not said costs others a lease's time at most."""


class PeerCache:
    """Made where `cluster.peers` is configured. `spaces`: what is shared, filled before `start` or changed with `share`."""

    def __init__(self, config: "ClusterPeers", node: "ClusterNode", own_place: Callable[[int], Place], random: Random) -> None:
        self.config = config
        self.name = node.name
        self._node = node
        self._own_place = own_place
        self._loop = asyncio.get_running_loop()
        self.spaces: dict[str, CacheSpace] = {}
        self.stats = PeerCacheStats()
        self.home = KeyOwner(self.spaces, self._mine, self._owner_of, config.lease, lambda: random.getrandbits(52) | 1)
        cluster = node.config.name
        keys = node.keys
        self.channel = Channel(
            cluster,
            self.name,
            self.home.serve,
            self.home.gone,
            node.log,
            random,
            lambda: keys.ring.keys if keys.ring is not None else (),
            node.tls,
        )
        self.places: dict[str, Place] = {}
        """Agents of our region that share anything, without us."""
        self._members: dict[str, frozenset[str]] = {}
        """Space → agents of our region that share it, ourselves among them."""
        self._rings: dict[frozenset[str], Ring] = {}
        self._seen = -1
        self._withdrawn = False
        self._tasks: set[asyncio.Task[None]] = set()
        self._watching: asyncio.Task[None] | None = None

    # -- life

    async def start(self, place: Place) -> None:
        """Raises OSError where the place is taken."""
        await self.channel.start(place)
        self._tell()
        self._look()
        self._watching = self._loop.create_task(self._watch())

    def withdraw(self) -> None:
        """We are about to leave: others are home to everything."""
        self._set_withdrawn(True)

    def reinstate(self) -> None:
        self._set_withdrawn(False)

    def _set_withdrawn(self, withdrawn: bool) -> None:
        if self._withdrawn != withdrawn:
            self._withdrawn = withdrawn
            self._tell()
            self._seen = -1
            self._look()

    async def stop(self) -> None:
        if self._watching is not None:
            self._watching.cancel()
            await asyncio.gather(self._watching, return_exceptions=True)
        self.home.stop()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self.channel.stop()

    def share(self, spaces: dict[str, CacheSpace]) -> None:
        """These are shared from now on."""
        before = set(self.spaces)
        self.spaces.clear()
        self.spaces.update(spaces)
        if before != set(spaces) and self._watching is not None:
            self._tell()
            self._seen = -1
            self._look()

    # -- who is there

    def _tell(self) -> None:
        host, port = self._own_place(self.channel.transport.place[1])
        names = () if self._withdrawn else tuple(sorted(self.spaces)[:64])
        self._node.publisher.tell_shares(encode(CacheSharing(host, port, names)))

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(LOOK_S)
            self._look()

    def _look(self) -> None:
        peers = self._node.peers
        if peers.version == self._seen:
            return
        self._seen = peers.version
        region = self._node.region
        places: dict[str, Place] = {}
        members: dict[str, set[str]] = {space: set() if self._withdrawn else {self.name} for space in self.spaces}
        for name, profile in peers.live.items():
            shares = peers.facts(name).get("shares")
            if isinstance(shares, CacheSharing) and profile.region == region:
                places[name] = (shares.address, shares.port)
                for space in shares.spaces:
                    if space in members:
                        members[space].add(name)
        self.places = places
        self.channel.know(places)
        found = {space: frozenset(names) for space, names in members.items()}
        if found != self._members:
            self._members = found
            wanted = set(found.values())
            self._rings = {names: ring for names, ring in self._rings.items() if names in wanted}
            self.home.moved()

    def ring(self, space: str) -> Ring | None:
        """The ring of those who share this; None where we do not."""
        names = self._members.get(space)
        if names is None:
            return None
        ring = self._rings.get(names)
        if ring is None:
            if len(self._rings) >= RINGS_MAX:
                self._rings.clear()
            ring = self._rings[names] = Ring(names)
        return ring

    def others(self, space: str) -> list[str]:
        """Peers of our region that share this."""
        return sorted(self._members.get(space, frozenset()) - {self.name})

    def owner(self, space: str, key: bytes) -> str:
        """Who is home to a key; empty: nobody shares the space."""
        return self._owner_of(space, key)[0]

    def _owner_of(self, space: str, key: bytes) -> tuple[str, int]:
        ring, known = self.ring(space), self.spaces.get(space)
        return (ring.owner(known.home_key(key)), ring.view) if ring is not None and known is not None else ("", 0)

    def _mine(self, space: str, key: bytes) -> bool:
        return self._owner_of(space, key)[0] == self.name

    # -- wishes

    async def fill(self, space: str, key: bytes, wait_s: float) -> Outcome:
        """Ask the key's home for it, or for leave to load it; wait there while another does. One question, or two where the home is
        gone; never more. Raises nothing."""
        ring, known = self.ring(space), self.spaces.get(space)
        if ring is None or known is None or len(ring.members) < 2:
            return Outcome(ALONE)
        home = known.home_key(key)
        owner = ring.owner(home)
        if owner == self.name:
            return await self._fill_here(space, key, wait_s)
        try:
            return await self._fill_there(owner, space, key, wait_s, stand_in=False)
        except PeerRequestError as error:
            self.stats.asked(FILL, error.reason)
            if error.reason not in ("unreachable", "open"):
                return Outcome(UNHEARD)
        second = ring.second(home)
        if second == self.name:
            return await self._fill_here(space, key, wait_s)
        try:
            return await self._fill_there(second, space, key, wait_s, stand_in=True)
        except PeerRequestError as error:
            self.stats.asked(FILL, error.reason)
            return Outcome(UNHEARD)

    async def _fill_here(self, space: str, key: bytes, wait_s: float) -> Outcome:
        here = self.spaces[space].look(key)
        if here is not None:
            return Outcome(FOUND, self.name, here)  # it has come since it was missed
        answered: asyncio.Future[PeerResponse] = self._loop.create_future()

        def reply(answer: PeerResponse) -> None:
            if answer.outcome != WAIT and not answered.done():
                answered.set_result(answer)

        number = self.home.want(space, key, self.name, wait_s, reply)
        try:
            async with asyncio.timeout(wait_s + 1.0):
                answer = await answered
        except TimeoutError:
            return Outcome(UNHEARD)
        finally:
            self.home.leave(number)
        return Outcome(answer.outcome, self.name, answer.body, 0.0, answer.token, answer.before)

    async def _fill_there(self, peer: str, space: str, key: bytes, wait_s: float, *, stand_in: bool) -> Outcome:
        ask = PeerRequest(0, FILL, space, key, wait_ms=int(wait_s * 1000), stand_in=stand_in)
        asked_at, began = time.time(), time.monotonic()
        answer = await self.channel.ask(peer, ask, self.config.timeout, wait_s + self.config.timeout)
        self.stats.answered(FILL, answer, time.monotonic() - began)
        return _outcome(peer, answer, asked_at)

    async def ask_home(self, space: str, key: bytes) -> Outcome:
        """Whether the key's home has it. Raises nothing."""
        owner, _ = self._owner_of(space, key)
        if not owner or owner == self.name or not self.channel.may_ask(owner):
            return Outcome(ALONE)
        return await self.look(owner, space, key)

    async def look(self, peer: str, space: str, key: bytes) -> Outcome:
        """Whether one certain peer has it. Raises nothing."""
        asked_at, began = time.time(), time.monotonic()
        try:
            answer = await self.channel.ask(peer, PeerRequest(0, LOOK, space, key), self.config.timeout)
        except PeerRequestError as error:
            self.stats.asked(LOOK, error.reason)
            return Outcome(UNHEARD)
        self.stats.answered(LOOK, answer, time.monotonic() - began)
        return _outcome(peer, answer, asked_at)

    async def hottest(self, peer: str, space: str, start: bytes) -> tuple[list[tuple[bytes, bytes]], bytes, float]:
        """A page of what a peer is asked for most: things by key, where to go on (empty: that was all), and what to add to their times.
        Raises AskError."""
        asked_at, began = time.time(), time.monotonic()
        answer = await self.channel.ask(peer, PeerRequest(0, HOTTEST, space, start), max(self.config.timeout * 10.0, 1.0))
        self.stats.answered(HOTTEST, answer, time.monotonic() - began)
        if answer.outcome != FOUND:
            return [], b"", 0.0
        try:
            return decode_page(answer.body), answer.key, _shift_s(answer, asked_at)
        except Unreadable:
            raise PeerRequestError("unreadable") from None

    # -- what became of a lease

    def offer(self, outcome: Outcome, space: str, key: bytes, body: bytes) -> None:
        """What a lease was given for has been loaded. Does not wait."""
        if outcome.peer == self.name:
            self.home.came(space, key, body)
        elif len(body) > BODY_BYTES_MAX:
            self.release(outcome, space, key, unshared=True)
        else:
            self._later(outcome.peer, PeerRequest(0, OFFER, space, key, outcome.token, now=time.time(), body=body))

    def tell_home(self, space: str, key: bytes, body: bytes) -> None:
        """Something newer than the key's home may have has come here, without a lease. Does not wait."""
        owner, _ = self._owner_of(space, key)
        if owner == self.name:
            self.home.came(space, key, body)
        elif owner and len(body) <= BODY_BYTES_MAX and self.channel.may_ask(owner):
            self._later(owner, PeerRequest(0, OFFER, space, key, now=time.time(), body=body))

    def release(self, outcome: Outcome, space: str, key: bytes, *, unshared: bool) -> None:
        """There is nothing to hand over: the load failed, or (unshared) what came is for us alone. Does not wait."""
        if outcome.peer == self.name:
            self.home.released(space, key, outcome.token, unshared=unshared)
        elif outcome.peer:
            self._later(outcome.peer, PeerRequest(0, RELEASE, space, key, outcome.token, unshared=unshared))

    def _later(self, peer: str, ask: PeerRequest) -> None:
        if len(self._tasks) >= TASKS_MAX:
            self.stats.asked(ask.kind, "busy")
            return
        task = self._loop.create_task(self._say(peer, ask))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _say(self, peer: str, ask: PeerRequest) -> None:
        began = time.monotonic()
        try:
            answer = await self.channel.ask(peer, ask, max(self.config.timeout, 1.0))
        except PeerRequestError as error:
            self.stats.asked(ask.kind, error.reason)
        else:
            self.stats.answered(ask.kind, answer, time.monotonic() - began)
            if answer.outcome == STORED:
                self.stats.bytes_out += len(ask.body)


def _shift_s(answer: PeerResponse, asked_at: float) -> float:
    """What to add to times by the peer's clock. It may have answered as early as it got the question, so the way back counts as age
    (RFC 9111 section 4.2.3: response_delay); how long it held the question does not."""
    return asked_at + answer.held_ms / 1000.0 - answer.now if answer.now else 0.0


def _outcome(peer: str, answer: PeerResponse, asked_at: float) -> Outcome:
    if answer.outcome == FOUND:
        return Outcome(FOUND, peer, answer.body, _shift_s(answer, asked_at))
    if answer.outcome in (LEASED, PASS, NOT_MINE):
        return Outcome(answer.outcome, peer, token=answer.token, before=answer.before)
    return Outcome(answer.outcome, peer)
