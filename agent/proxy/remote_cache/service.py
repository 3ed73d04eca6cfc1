"""The data path's entry point to the remote cache."""

import asyncio
import time
import traceback
from collections import deque
from collections.abc import Callable, Sequence

from agent.cache.http.entry import Entry
from agent.cache.peers.core.interfaces import PeerCacheClient
from agent.cache.redis.interfaces import Tier
from agent.proxy.cache.fill import Fill
from agent.proxy.cache.lookup import Lookup
from agent.proxy.datapath import DataPath
from agent.proxy.exchange import Exchange
from agent.proxy.interfaces import FillLease
from agent.proxy.remote_cache.copies import ResponseCopies
from agent.proxy.remote_cache.peer_store import PeerResponseStore
from agent.proxy.remote_cache.purges import ResponsePurges
from agent.proxy.remote_cache.search import Search, Ticket
from agent.proxy.remote_cache.spaces import space_of
from agent.proxy.remote_cache.stats import RemoteCacheStats
from agent.proxy.remote_cache.tiers import ResponseTiers
from agent.proxy.sink import ResponseSink
from agent.runtime.log import Logger
from agent.runtime.task_set import TaskSet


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
        self._holders = holders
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

    def holder(self, space: str, key: bytes) -> str:
        """Return a peer that probably has the key, or an empty string."""
        found = self._holders(key)
        return found[0] if found else ""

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
        ticket.capped = await limiter.enter(policy.tiers_down_max, policy.wait_timeout or 30.0)

    def kept(self, entry: Entry, ticket: FillLease | None) -> None:
        """Share a response that a fill has stored."""
        assert ticket is None or isinstance(ticket, Ticket)
        data = self.copies.write(entry)
        if data is None:
            if ticket is not None:
                self.lost(ticket, unshared=True)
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
            self.lost(ticket, unshared=False)
        if peers is not None:
            peers.offer_to_owner(space, key, data)
        if self.remote is not None:
            self.remote.store(entry, data, lease)

    def lost(self, ticket: Ticket, unshared: bool) -> None:
        """Release everything that the ticket still holds."""
        leased, ticket.leased = ticket.leased, None
        if leased is not None and self.peers is not None:
            self.peers.release(leased, space_of(ticket.service), ticket.key, unshared=unshared)
        lease, ticket.tier_lease = ticket.tier_lease, None
        if lease is not None and self.remote is not None:
            self.remote.release(ticket.service, lease)
        if ticket.capped:
            ticket.capped = False
            self._limiters[ticket.service].leave()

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
