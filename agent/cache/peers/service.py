"""The peer cache service: finds the owner of a key and queries it."""

import asyncio
import time
from collections.abc import Callable
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Final

from agent.cache.peers.channel import Channel, PeerRequestError
from agent.cache.peers.core.interfaces import NO_PEERS, NO_RESPONSE, Outcome
from agent.cache.peers.core.leases import FOUND, LEASED, NOT_OWNER, PASS, WAIT
from agent.cache.peers.core.messages import (
    BODY_BYTES_MAX,
    FILL,
    HOTTEST,
    LOOKUP,
    OFFER,
    OUTCOMES,
    RECORD_KINDS,
    RELEASE,
    STORED,
    PeerRequest,
    PeerResponse,
    Unreadable,
    decode_page,
)
from agent.cache.peers.core.ring import Ring
from agent.cache.peers.owner import CacheSpace, KeyOwner, Reply
from agent.cache.peers.records import Records, RecordSpace
from agent.cluster.gossip.facts import CacheSharing, encode
from agent.core.histogram import Histogram
from agent.core.host_port import Place
from agent.runtime.task_set import TaskSet
from agent.runtime.ticks import until_tick

if TYPE_CHECKING:
    from agent.cluster.config import ClusterPeers
    from agent.cluster.node import ClusterNode

POLL_S: Final = 0.1
"""Interval for checking membership changes."""
RINGS_MAX: Final = 64
"""Cached hash rings, one per member set. Sets differ because agents share different services."""
TASKS_MAX: Final = 4_096
"""In-flight background messages to owners. Dropping one delays other agents by at most the lease duration."""
BOUNDS_S: Final = (0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)


class PeerCacheStats:
    """Cumulative statistics of requests to peers."""

    def __init__(self) -> None:
        self.requests: dict[tuple[int, str], int] = {}
        """Counts by (kind, outcome or failure reason)."""
        self.latency: dict[int, Histogram] = {}
        """Latency of answered requests by kind. FILL includes the wait for the lease holder."""
        self.bytes_in = 0
        self.bytes_out = 0

    def count_request(self, kind: int, outcome: str) -> None:
        self.requests[kind, outcome] = self.requests.get((kind, outcome), 0) + 1

    def answered(self, kind: int, response: PeerResponse, seconds: float) -> None:
        self.count_request(kind, OUTCOMES[response.outcome])
        self.bytes_in += len(response.body)
        histogram = self.latency.get(kind)
        if histogram is None:
            histogram = self.latency[kind] = Histogram(BOUNDS_S)
        histogram.add(seconds)


class PeerCache:
    """This agent's part of the cache that peers share.

    Members advertise by gossip which namespaces they share, and each namespace's ring names the owner of a key. `fill` asks that owner,
    through the `Channel` or the local `KeyOwner`, and gets the value or a lease. The holder of a lease ends it with `offer` or `release`.

    Created when `cluster.peers` is configured. Fill `spaces` before `start`, or change it with `share`.
    """

    def __init__(self, config: ClusterPeers, node: ClusterNode, own_place: Callable[[int], Place], random: Random) -> None:
        self.config = config
        self.name = node.name
        self._node = node
        self._own_place = own_place
        self._loop = asyncio.get_running_loop()
        self.spaces: dict[str, CacheSpace] = {}
        self.stats = PeerCacheStats()
        self.key_owner = KeyOwner(self.spaces, self._owns, self._owner_of, config.lease, lambda: random.getrandbits(52) | 1)
        cluster = node.config.name
        keys = node.keys
        self.channel = Channel(
            cluster,
            self.name,
            self._serve,
            self.key_owner.on_peer_lost,
            node.log,
            random,
            lambda: keys.ring.keys if keys.ring is not None else (),
            node.tls,
        )
        self.places: dict[str, Place] = {}
        """Addresses of the other agents in this region that share their caches."""
        self._members: dict[str, frozenset[str]] = {}
        """The agents in this region, including this one, that share each namespace."""
        self._rings: dict[frozenset[str], Ring] = {}
        self._records: dict[str, Records] = {}
        self._seen = -1
        self._withdrawn = False
        self._tasks = TaskSet()
        self._watching: asyncio.Task[None] | None = None

    # -- lifecycle

    async def start(self, place: Place) -> None:
        """Listen and advertise. Raises OSError if the address is in use."""
        await self.channel.start(place)
        self._advertise()
        self._refresh_members()
        self._watching = self._loop.create_task(self._watch())

    def withdraw(self) -> None:
        """Give up ownership of all keys before leaving."""
        self._set_withdrawn(withdrawn=True)

    def reinstate(self) -> None:
        self._set_withdrawn(withdrawn=False)

    def _set_withdrawn(self, *, withdrawn: bool) -> None:
        if self._withdrawn != withdrawn:
            self._withdrawn = withdrawn
            self._advertise()
            self._seen = -1
            self._refresh_members()

    async def hand_over(self) -> bool:
        """After `withdraw`, send the records that only agents store to their owners. Returns whether they took them."""
        return all([await records.hand_over() for records in list(self._records.values())])

    async def stop(self) -> None:
        if self._watching is not None:
            self._watching.cancel()
            await asyncio.gather(self._watching, return_exceptions=True)
        self.key_owner.stop()
        await self._tasks.stop()
        await self.channel.stop()

    def share(self, spaces: dict[str, CacheSpace]) -> None:
        """Replace the shared namespaces."""
        before = set(self.spaces)
        self.spaces.clear()
        self.spaces.update(spaces)
        if before != set(spaces) and self._watching is not None:
            self._advertise()
            self._seen = -1
            self._refresh_members()

    # -- membership

    def _advertise(self) -> None:
        host, port = self._own_place(self.channel.transport.place[1])
        names = () if self._withdrawn else tuple(sorted(self.spaces)[:64])
        for name, space in self.spaces.items():
            if isinstance(space, RecordSpace) and name not in self._records:
                self._records[name] = Records(self.name, name, space, partial(self._latest_ring, name), self._request)
        self._node.publisher.publish_cache_sharing(encode(CacheSharing(host, port, names, tuple(self._records))))

    async def _watch(self) -> None:
        while True:
            await asyncio.sleep(until_tick(asyncio.get_running_loop().time(), POLL_S))
            self._refresh_members()

    def _refresh_members(self) -> None:
        peers = self._node.peers
        if peers.version == self._seen:
            return
        self._seen = peers.version
        region = self._node.region
        places: dict[str, Place] = {}
        members: dict[str, set[str]] = {space: set() if self._withdrawn else {self.name} for space in self.spaces}
        for records in self._records.values():
            records.draining.clear()
        for name, profile in peers.live.items():
            shares = peers.facts(name).get("shares")
            if isinstance(shares, CacheSharing) and profile.region == region:
                places[name] = (shares.address, shares.port)
                for space in shares.spaces:
                    if space in members:
                        members[space].add(name)
                for space in (self._records.keys() & shares.compares).difference(shares.spaces):
                    self._records[space].draining.add(name)
        self.places = places
        self.channel.know(places)
        found = {space: frozenset(names) for space, names in members.items()}
        if found != self._members:
            self._members = found
            wanted = set(found.values())
            self._rings = {names: ring for names, ring in self._rings.items() if names in wanted}
            self.key_owner.moved()

    def ring(self, space: str) -> Ring | None:
        """Return a namespace's hash ring, or None if this agent does not share it."""
        names = self._members.get(space)
        return None if names is None else self._ring_of(names)

    def _latest_ring(self, space: str) -> Ring:
        self._refresh_members()
        return self._ring_of(self._members.get(space, frozenset()))

    def _ring_of(self, names: frozenset[str]) -> Ring:
        ring = self._rings.get(names)
        if ring is None:
            if len(self._rings) >= RINGS_MAX:
                self._rings.clear()
            ring = self._rings[names] = Ring(names)
        return ring

    def others(self, space: str) -> list[str]:
        """Return the peers in this region that share the namespace."""
        return sorted(self._members.get(space, frozenset()) - {self.name})

    def owner(self, space: str, key: bytes) -> str:
        """Return a key's owner, or an empty string if the namespace is not shared."""
        return self._owner_of(space, key)[0]

    def _owner_of(self, space: str, key: bytes) -> tuple[str, int]:
        ring, cache = self.ring(space), self.spaces.get(space)
        return (ring.owner(cache.owner_key(key)), ring.view) if ring is not None and cache is not None else ("", 0)

    def _owns(self, space: str, key: bytes) -> bool:
        return self._owner_of(space, key)[0] == self.name

    # -- requests

    def _serve(self, peer: str, request: PeerRequest, reply: Reply) -> None:
        records = self._records.get(request.space) if request.kind in RECORD_KINDS else None
        if records is None:
            self.key_owner.serve(peer, request, reply)
        else:
            self.key_owner.respond(reply, records.serve(request))

    async def fill(self, space: str, key: bytes, wait_s: float) -> Outcome:
        """Get the value or a fill lease from the key's owner, waiting while another agent loads it.

        Sends one request, or two if the owner is unreachable. Never raises.
        """
        ring, cache = self.ring(space), self.spaces.get(space)
        if ring is None or cache is None or len(ring.members) < 2:
            return Outcome(NO_PEERS)
        routing_key = cache.owner_key(key)
        owner = ring.owner(routing_key)
        if owner == self.name:
            return await self._fill_local(space, key, wait_s)
        try:
            return await self._fill_remote(owner, space, key, wait_s, stand_in=False)
        except PeerRequestError as error:
            self.stats.count_request(FILL, error.reason)
            if error.reason not in ("unreachable", "open"):
                return Outcome(NO_RESPONSE)
        second = ring.second(routing_key)
        if second == self.name:
            return await self._fill_local(space, key, wait_s)
        try:
            return await self._fill_remote(second, space, key, wait_s, stand_in=True)
        except PeerRequestError as error:
            self.stats.count_request(FILL, error.reason)
            return Outcome(NO_RESPONSE)

    async def _fill_local(self, space: str, key: bytes, wait_s: float) -> Outcome:
        cached = self.spaces[space].lookup(key)
        if cached is not None:
            return Outcome(FOUND, self.name, cached)  # it arrived after the miss
        future: asyncio.Future[PeerResponse] = self._loop.create_future()

        def reply(response: PeerResponse) -> None:
            if response.outcome != WAIT and not future.done():
                future.set_result(response)

        number = self.key_owner.want(space, key, self.name, wait_s, reply)
        try:
            async with asyncio.timeout(wait_s + 1.0):
                response = await future
        except TimeoutError:
            return Outcome(NO_RESPONSE)
        finally:
            self.key_owner.leave(number)
        return Outcome(response.outcome, self.name, response.body, 0.0, response.token, response.before)

    async def _fill_remote(self, peer: str, space: str, key: bytes, wait_s: float, *, stand_in: bool) -> Outcome:
        request = PeerRequest(0, FILL, space, key, wait_ms=int(wait_s * 1000), stand_in=stand_in)
        requested_at, began = time.time(), time.monotonic()
        response = await self.channel.request(peer, request, self.config.timeout, wait_s + self.config.timeout)
        self.stats.answered(FILL, response, time.monotonic() - began)
        return _outcome(peer, response, requested_at)

    async def lookup_at_owner(self, space: str, key: bytes) -> Outcome:
        """Look up a key at its owner. Never raises."""
        owner, _ = self._owner_of(space, key)
        if not owner or owner == self.name or not self.channel.may_request(owner):
            return Outcome(NO_PEERS)
        return await self.lookup(owner, space, key)

    async def find_records(self, space: str, key: bytes, decided: bytes, *, everywhere: bool) -> list[bytes] | None:
        """See `Records.find`. Returns None also until this agent knows the members."""
        records = self._records.get(space)
        return await records.find(key, decided, everywhere=everywhere) if records is not None and self._node.has_joined() else None

    async def copy_record(self, space: str, key: bytes, record: bytes) -> None:
        await self._records[space].copy(key, record)

    async def lookup(self, peer: str, space: str, key: bytes) -> Outcome:
        """Look up a key at a specific peer. Never raises."""
        requested_at, began = time.time(), time.monotonic()
        try:
            response = await self.channel.request(peer, PeerRequest(0, LOOKUP, space, key), self.config.timeout)
        except PeerRequestError as error:
            self.stats.count_request(LOOKUP, error.reason)
            return Outcome(NO_RESPONSE)
        self.stats.answered(LOOKUP, response, time.monotonic() - began)
        return _outcome(peer, response, requested_at)

    async def hottest(self, peer: str, space: str, start: bytes) -> tuple[list[tuple[bytes, bytes]], bytes, float]:
        """Fetch a page of a peer's most requested entries.

        Return the (key, value) pairs, the next cursor (empty at the end) and the clock offset for their timestamps. Raises
        PeerRequestError.
        """
        requested_at, began = time.time(), time.monotonic()
        response = await self.channel.request(peer, PeerRequest(0, HOTTEST, space, start), max(self.config.timeout * 10.0, 1.0))
        self.stats.answered(HOTTEST, response, time.monotonic() - began)
        if response.outcome != FOUND:
            return [], b"", 0.0
        try:
            return decode_page(response.body), response.key, _shift_s(response, requested_at)
        except Unreadable:
            raise PeerRequestError("unreadable") from None

    # -- completing leases

    def offer(self, outcome: Outcome, space: str, key: bytes, body: bytes) -> None:
        """Send the value loaded under a lease to its owner, in the background."""
        if outcome.peer == self.name:
            self.key_owner.on_value(space, key, body)
        elif len(body) > BODY_BYTES_MAX:
            self.release(outcome, space, key, unshared=True)
        else:
            self._send_in_background(outcome.peer, PeerRequest(0, OFFER, space, key, outcome.token, now=time.time(), body=body))

    def offer_to_owner(self, space: str, key: bytes, body: bytes) -> None:
        """Send the owner a possibly newer value obtained without a lease, in the background."""
        owner, _ = self._owner_of(space, key)
        if owner == self.name:
            self.key_owner.on_value(space, key, body)
        elif owner and len(body) <= BODY_BYTES_MAX and self.channel.may_request(owner):
            self._send_in_background(owner, PeerRequest(0, OFFER, space, key, now=time.time(), body=body))

    def release(self, outcome: Outcome, space: str, key: bytes, *, unshared: bool) -> None:
        """Release a lease in the background, because the load failed or its result is private (`unshared`)."""
        if outcome.peer == self.name:
            self.key_owner.released(space, key, outcome.token, unshared=unshared)
        elif outcome.peer:
            self._send_in_background(outcome.peer, PeerRequest(0, RELEASE, space, key, outcome.token, unshared=unshared))

    def _send_in_background(self, peer: str, request: PeerRequest) -> None:
        if len(self._tasks) >= TASKS_MAX:
            self.stats.count_request(request.kind, "busy")
            return
        self._tasks.start(self._request(peer, request))

    async def _request(self, peer: str, request: PeerRequest) -> Outcome:
        """Send a request for which no read waits. Never raises."""
        timeout_s = max(self.config.timeout, 1.0)
        began = time.monotonic()
        try:
            response = await self.channel.request(peer, request, timeout_s)
        except PeerRequestError as error:
            self.stats.count_request(request.kind, error.reason)
            return Outcome(NO_RESPONSE, peer)
        self.stats.answered(request.kind, response, time.monotonic() - began)
        if response.outcome == STORED:
            self.stats.bytes_out += len(request.body)
        return Outcome(response.outcome, peer, response.body)


def _shift_s(response: PeerResponse, requested_at: float) -> float:
    """Return the offset that converts the peer's timestamps to our clock.

    The peer may have responded immediately, so transit time counts as age (RFC 9111 section 4.2.3, response_delay). The time it held the
    request does not.
    """
    return requested_at + response.held_ms / 1000.0 - response.now if response.now else 0.0


def _outcome(peer: str, response: PeerResponse, requested_at: float) -> Outcome:
    if response.outcome == FOUND:
        return Outcome(FOUND, peer, response.body, _shift_s(response, requested_at))
    if response.outcome in (LEASED, PASS, NOT_OWNER):
        return Outcome(response.outcome, peer, token=response.token, before=response.before)
    return Outcome(response.outcome, peer)
