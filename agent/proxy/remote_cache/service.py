"""The data path's entry point to the remote cache."""

import asyncio
import random
import time
import traceback
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

from agent.cache.http.credentials import is_signed_in
from agent.cache.http.entry import Entry
from agent.cache.http.hot import hottest
from agent.cache.http.vary import variant_of
from agent.cache.peers.core.hot_pages import HotPages
from agent.cache.peers.core.interfaces import NO_RESPONSE, Outcome, PeerCacheClient
from agent.cache.peers.core.leases import BUSY, FOUND, LEASED, OVER, PASS
from agent.cache.peers.core.response import Copy, encode_vary_marker
from agent.cache.redis.interfaces import TOKEN_MAX, Tier
from agent.proxy.cache.fill import Fill
from agent.proxy.cache.lookup import Lookup
from agent.proxy.datapath import DataPath
from agent.proxy.exchange import Exchange
from agent.proxy.interfaces import FillLease
from agent.proxy.remote_cache.copies import ResponseCopies
from agent.proxy.remote_cache.purges import ResponsePurges
from agent.proxy.remote_cache.spaces import space_of
from agent.proxy.remote_cache.stats import RemoteCacheStats
from agent.proxy.remote_cache.tiers import ResponseTiers, TierLease
from agent.proxy.sink import ResponseSink
from agent.runtime.log import Logger
from agent.runtime.task_set import TaskSet

HOTTEST_MAX: Final = 4_096
"""Maximum responses offered to a peer that is warming up."""
HOPS_MAX: Final = 2
"""One lookup for the URL, and one for the variant that its Vary marker selects."""
WAIT_S_MAX: Final = 30.0


class Ticket:
    """The resources that an upstream fill must settle: leases from the key's owner and the tier, and a fill limiter slot."""

    __slots__ = ("key", "leased", "limiter", "remote_cache", "service", "tier_lease")

    def __init__(self, remote_cache: RemoteCache, service: str, key: bytes) -> None:
        self.remote_cache = remote_cache
        self.service = service
        self.key = key
        self.leased: Outcome | None = None
        self.tier_lease: TierLease | None = None
        self.limiter: FillLimiter | None = None

    @property
    def holds_lease(self) -> bool:
        return self.leased is not None or self.tier_lease is not None or self.limiter is not None

    def lost(self, unshared: bool) -> None:
        """Release everything that the ticket still holds, without sharing a response."""
        peers, remote = self.remote_cache.peers, self.remote_cache.remote
        leased, self.leased = self.leased, None
        if leased is not None and peers is not None:
            peers.release(leased, space_of(self.service), self.key, unshared=unshared)
        lease, self.tier_lease = self.tier_lease, None
        if lease is not None and remote is not None:
            remote.release(self.service, lease)
        limiter, self.limiter = self.limiter, None
        if limiter is not None:
            limiter.leave()


class Search:
    """One cache fill's lookup at peers and then in the tiers.

    A single-use remote lookup.

    After `run`, a hit is in `copy` and `layer`; a miss leaves the `ticket` for the upstream fetch. `down` means that a layer failed.
    """

    def __init__(self, remote_cache: RemoteCache, fill: Fill) -> None:
        self._remote_cache = remote_cache
        self._fill = fill
        self._service: str = fill.policy.cluster.name
        self._space = space_of(self._service)
        self._key: bytes = fill.flight
        self._wait_s = min(fill.policy.cache.wait_timeout or WAIT_S_MAX, WAIT_S_MAX)
        self._until = time.monotonic() + self._wait_s
        self.ticket = Ticket(remote_cache, self._service, self._key)
        self.copy: Copy | None = None
        self.layer = ""
        self.peer = ""
        self.down = False
        self.unshared = False

    async def run(self) -> None:
        for _ in range(HOPS_MAX):
            names = await self._peers()
            if not names and self.copy is None and not self.unshared:
                names = await self._tiers()
            if not names:
                return
            key = self._fill.key + b"\0" + variant_of(names, self._fill.head, self._fill.policy.cache)
            if key == self._key:
                return
            self._key = self.ticket.key = key
            self.layer = ""

    def _left_s(self) -> float:
        return max(self._until - time.monotonic(), 0.0)

    async def _peers(self) -> tuple[bytes, ...]:
        """Query the key's owner. Returns the Vary header names if it responds with those."""
        peers = self._remote_cache.peers
        if peers is None:
            return ()
        outcome = await peers.fill(self._space, self._key, self._left_s())
        self.peer = outcome.peer
        if outcome.kind == FOUND:
            return self._take(outcome)
        if outcome.kind == LEASED:
            self.ticket.leased = outcome
            return await self._holder()
        if outcome.kind == PASS:
            self.unshared = True
        elif outcome.kind in (NO_RESPONSE, BUSY, OVER):
            self.down = True
        return ()

    async def _holder(self) -> tuple[bytes, ...]:
        """Before going upstream, try a peer that advertises the key as hot."""
        peers = self._remote_cache.peers
        holder = next(iter(self._remote_cache.holders(self._fill.key)), "")
        if peers is None or not holder:
            return ()
        outcome = await peers.lookup(holder, self._space, self._key)
        if outcome.kind != FOUND:
            return ()
        self.peer = holder
        names = self._take(outcome)
        if names or self.copy is not None:
            self._hand_over(outcome.body)
        return names

    def _take(self, outcome: Outcome) -> tuple[bytes, ...]:
        copies = self._remote_cache.copies
        found = copies.read(outcome.body, outcome.shift_s)
        if isinstance(found, tuple):
            return found
        if found is not None and copies.adopt(found, self._fill.key, self._service, self._fill.stale):
            self.copy = found
            self.layer = "peer"
        return ()

    async def _tiers(self) -> tuple[bytes, ...]:
        remote = self._remote_cache.remote
        if remote is None:
            return ()
        leased = self.ticket.leased
        if leased is not None and leased.before:
            await remote.break_lease(self._service, self._key, leased.before)  # the tier cannot know that the holder died
        token = leased.token if leased is not None else random.randint(1, TOKEN_MAX)
        result = await remote.seek(self._service, self._key, self._fill.key, self._fill.stale, self._left_s(), token)
        self.down = self.down or result.down
        self.ticket.tier_lease = result.lease
        if result.copy is not None or result.names:
            self.copy = result.copy
            self.layer = result.layer
            self._hand_over(result.data)
        return result.names

    def _hand_over(self, data: bytes) -> None:
        """Send the response to the key's owner for the agents waiting there."""
        leased, peers = self.ticket.leased, self._remote_cache.peers
        if leased is not None and peers is not None:
            self.ticket.leased = None
            peers.offer(leased, self._space, self._key, data)


class PeerResponseStore:
    """Serves one service's cached responses to peers, and stores those that they send.

    A peer cache key space (`agent.cache.peers.owner`). A key is the primary key, followed by NUL and the variant if any.
    """

    def __init__(self, copies: ResponseCopies, service: str) -> None:
        self._copies = copies
        self._service = service
        self._pages = HotPages(self._hot_keys, self._read_fresh)

    def owner_key(self, key: bytes) -> bytes:
        return key.partition(b"\0")[0]

    def lookup(self, key: bytes) -> bytes | None:
        store = self._copies.path.store
        slot = store.find(key)
        entry: Entry | None
        if slot is not None:
            if slot.vary:
                return encode_vary_marker(slot.vary)
            entry = slot.entry
        else:
            primary, _, variant = key.rpartition(b"\0")
            slot = store.find(primary) if primary else None
            entry = slot.variants.get(variant) if slot is not None else None
        if entry is None or entry.service != self._service:
            return None
        store.apply_stale_marks(entry)
        data = self._copies.write(entry)
        if data is not None:
            store.on_hit(entry)
            entry.hits += 1
        return data

    def take(self, key: bytes, body: bytes, shift_s: float) -> bool:
        found = self._copies.read(body, shift_s)
        if not isinstance(found, Copy):
            return found is not None  # a Vary marker is relayed but not stored
        entry = found.entry
        primary = key if key == entry.key else key.rpartition(b"\0")[0]
        if not self._copies.adopt(found, primary, self._service, None):
            return False
        store = self._copies.path.store
        slot = store.find(entry.key)
        held = (slot.variants.get(entry.variant) if slot.vary else slot.entry) if slot is not None else None
        if held is None or held.request_started_at < entry.request_started_at:
            store.put(entry)
        return True

    def hottest(self, start: bytes, bytes_max: int, keys_max: int) -> tuple[list[tuple[bytes, bytes]], bytes]:
        self._copies.path.clock()
        return self._pages.page(start, bytes_max, keys_max)

    def _hot_keys(self) -> list[bytes]:
        path = self._copies.path
        head = self._service.encode() + b" "
        return [key for key in hottest(path.store, path.wall(), HOTTEST_MAX) if key.startswith(head) or self._holds(key)]

    def _read_fresh(self, key: bytes) -> list[bytes]:
        now = self._copies.path.wall()
        wanted = [entry for entry in self._entries(key) if now < entry.fresh_until and not is_signed_in(entry.variant)]
        return [data for entry in wanted if (data := self._copies.write(entry)) is not None]

    def _holds(self, key: bytes) -> bool:
        """Return whether the key belongs to this service. The prefix cannot tell, because routes may have their own key prefixes."""
        return any(entry.service == self._service for entry in self._entries(key))

    def _entries(self, key: bytes) -> list[Entry]:
        slot = self._copies.path.store.find(key)
        if slot is None:
            return []
        return [entry for entry in slot.entries() if entry.service == self._service]


class FillLimiter:
    """Limits a service's concurrent upstream fills while the remote cache layers are down."""

    def __init__(self) -> None:
        self.in_flight = 0
        self.waiting: deque[asyncio.Future[None]] = deque()

    async def enter(self, limit: int, wait_s: float) -> bool:
        """Acquire a slot. Returns False on timeout."""
        if self.in_flight < limit:
            self.in_flight += 1
            return True
        slot: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self.waiting.append(slot)
        try:
            async with asyncio.timeout(wait_s):
                await slot
        except TimeoutError:
            return slot.done() and not slot.cancelled()  # the slot may have been granted just as the wait timed out
        return True

    def leave(self) -> None:
        while self.waiting:
            slot = self.waiting.popleft()
            if not slot.done():
                slot.set_result(None)  # hand the slot directly to this waiter
                return
        self.in_flight -= 1


class RemoteCache:
    """Consults peers, if the cluster shares its cache, and then `tiers`, nearest first.

    `holders` returns the peers that advertise a key as hot.
    """

    def __init__(
        self,
        path: DataPath,
        log: Logger,
        peers: PeerCacheClient | None,
        tiers: Sequence[Tier],
        region: str,
        origin: str,
        holders: Callable[[bytes], list[str]] = lambda key: [],
    ) -> None:
        self.path = path
        self.peers = peers
        self.stats = RemoteCacheStats()
        self.copies = ResponseCopies(path, self.stats)
        self.purges = ResponsePurges(self.copies, tiers, self.services)
        self.remote = ResponseTiers(self.copies, tiers, region, origin, self.purges.is_purged) if tiers else None
        self.is_url_owner: Callable[[str, bytes], bool] = lambda service, name: True
        """Returns whether this agent is among those of its region that write another agent's purge of a URL to the tiers."""
        self._log = log
        self.holders = holders
        self._limiters: dict[str, FillLimiter] = {}
        self._searches = TaskSet()

    def services(self) -> list[str]:
        """Return the services that share responses on at least one route."""
        return [
            name
            for name, cluster in self.path.clusters.items()
            if name != "application"
            and (cluster.service.cache.tiers or any(route.cache is not None and route.cache.tiers for route in cluster.service.routes))
        ]

    def peer_stores(self) -> dict[str, PeerResponseStore]:
        """Return the stores that this agent serves to peers, by key space."""
        return {space_of(name): PeerResponseStore(self.copies, name) for name in self.services()}

    async def stop(self) -> None:
        await self._searches.stop()
        self.purges.stop()
        if self.remote is not None:
            await self.remote.stop()

    # -- the data path's calls

    def seek(self, fill: ResponseSink, exchange: ResponseSink) -> None:
        """Start a remote lookup for a fill, falling back to the upstream. `exchange` is the request that started the fill."""
        assert isinstance(fill, Fill) and isinstance(exchange, Exchange)
        self.purges.follow(fill.policy.cluster.name)
        self._searches.start(self._seek(fill, exchange))

    async def _seek(self, fill: Fill, exchange: Exchange) -> None:
        began = time.monotonic()
        search = Search(self, fill)
        found = False
        try:
            await search.run()
            self.path.clock()
            found = search.copy is not None and fill.on_found(search.copy.entry, search.layer.encode())
            if search.down and not found:
                self.stats.down += 1
                await self._enter(search.ticket, fill)
            if self.remote is not None and not found:
                await self.remote.reserve_stamp(search.ticket.service)
        except Exception:
            self.stats.faults += 1
            self._log.error("remote_cache_error", text=traceback.format_exc(limit=-4))
        took_s = time.monotonic() - began
        where = search.layer if found else "upstream"
        self.stats.searched(search.ticket.service, where, took_s)
        if exchange.record is not None:
            outcome = "found" if found else "down" if search.down else "leased" if search.ticket.holds_lease else "nothing"
            exchange.record.note("beyond", where, outcome, search.peer, round(took_s * 1000, 3))
        if found or not self._fetch_upstream(fill, exchange, search.ticket):
            search.ticket.lost(unshared=False)

    def _fetch_upstream(self, fill: Fill, exchange: Exchange, ticket: Ticket) -> bool:
        """Start the upstream fetch. Returns False if the fill is no longer waiting."""
        if not fill.waits:
            return False
        self.path.clock()
        fill.ticket = ticket if ticket.holds_lease else None
        Lookup().depart(fill, exchange)
        return True

    async def _enter(self, ticket: Ticket, fill: Fill) -> None:
        policy = fill.policy.cache
        limiter = self._limiters.setdefault(ticket.service, FillLimiter())
        if limiter.in_flight >= policy.tiers_down_max:
            self.stats.cap_waits += 1
        if await limiter.enter(policy.tiers_down_max, policy.wait_timeout or WAIT_S_MAX):
            ticket.limiter = limiter

    def kept(self, entry: Entry, ticket: FillLease | None) -> None:
        """Share a response that a fill has stored."""
        assert ticket is None or isinstance(ticket, Ticket)
        data = self.copies.write(entry)
        if data is None:
            if ticket is not None:
                ticket.lost(unshared=True)
            return
        space = space_of(entry.service)
        key = entry.key + b"\0" + entry.variant if entry.vary else entry.key
        peers = self.peers
        lease = None
        if ticket is not None:
            lease, ticket.tier_lease = ticket.tier_lease, None
            if ticket.leased is not None and peers is not None:
                leased, ticket.leased = ticket.leased, None
                peers.offer(leased, space, ticket.key, data)
                peers = None
            ticket.lost(unshared=False)
        if peers is not None:
            peers.offer_to_owner(space, key, data)
        if self.remote is not None:
            self.remote.store(entry, data, lease)

    def on_purge(self, kind: str, names: list[bytes], heard: bool) -> None:
        """Write a purge of these names to the tiers. `heard` means that it came from another agent."""
        if self.remote is None:
            return
        services = self.services()
        if heard and kind == "url":  # every unsafe request causes one, so not every agent may write it
            services = [service for service in services if self.is_url_owner(service, names[0])]
        self.purges.write(names, services)

    async def flush_purges(self) -> list[str]:
        """Wait for the tiers to record this agent's purges, and return the names of those that failed."""
        return await self.purges.flush()
