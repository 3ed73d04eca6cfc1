"""Records purges of HTTP responses in the tiers' purge logs, and applies those that gossip does not bring.

Gossip brings a purge to every running member, and each writes it to its own tiers, because the agent that was asked may have other
tiers or none. An agent that starts later checks responses against the tiers. It also follows their logs, since a purge can reach a tier
late, after an outage or from another region. For an agent without a cluster, the logs are the only source of purges.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Final

from cachetools import FIFOCache

from agent.cache.http.entry import Entry
from agent.cache.http.store import EVERY_FILL
from agent.cache.objects.core.version import Version
from agent.cache.peers.core.response import Copy, purge_names
from agent.cache.redis.interfaces import Purge, Tier, TierError
from agent.cache.redis.purge_log import PurgeFollower, PurgeWriter
from agent.core.clocks.hybrid import COUNTER_MAX, make
from agent.proxy.remote_cache import tiers as response_tiers
from agent.proxy.remote_cache.copies import ResponseCopies
from agent.proxy.remote_cache.spaces import service_of, space_of

PURGE_MARGIN_MS: Final = 60_000
"""A purge outlives the responses that it invalidates by at least this."""
POLL_S: Final = 1.0
OWN_MAX: Final = 65_536
"""How many of its own purges the agent recognizes when the log returns them."""


class ResponsePurges:
    """`services` lists the services whose responses are in `tiers`, nearest first."""

    def __init__(self, copies: ResponseCopies, tiers: Sequence[Tier], services: Callable[[], list[str]]) -> None:
        self._copies = copies
        self._services = services
        retention_ms = int(response_tiers.TTL_S_MAX * 1000) + PURGE_MARGIN_MS
        self._writers = [PurgeWriter(tier, retention_ms, _service_tag, self._count, restamps=True) for tier in tiers]
        self._followers: dict[str, list[PurgeFollower]] = {}
        self._started_stamp = make(int(time.time() * 1000))
        self._own: FIFOCache[tuple[str, int], None] = FIFOCache(OWN_MAX)
        """Tags and stamps, kept only without gossip."""
        self._timer: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        """The number of purges that the slowest tier still lacks."""
        return max(map(len, self._writers), default=0)

    @property
    def _has_gossip(self) -> bool:
        return self._copies.path.broadcast_invalidation is not None

    def write(self, names: list[bytes], services: Sequence[str]) -> None:
        """In the background, invalidate the services' responses that have these purge names, or all if there is none."""
        stamp = make(int(time.time() * 1000), COUNTER_MAX)
        for service in services:
            namespace = space_of(service)
            own = _service_tag(namespace)
            tags = [name.decode("latin-1") for name in names] or [own]
            for tag in tags:
                if tag == own or not tag.startswith("s:"):
                    if not self._has_gossip:
                        self._own[tag, stamp] = None
                    for writer in self._writers:
                        writer.add(namespace, Purge(tag, stamp))

    async def is_purged(self, tier: Tier, copy: Copy, version: Version) -> bool:
        """Whether a purge covers the tier's response, or the tier has lost the history that would show it. Raises TierError."""
        service = copy.entry.service
        nearest = self._followers_of(service)[0]
        if not nearest.has_read and (failure := await nearest.catch_up()) is not None:  # or a late purge could fall between the two
            raise TierError(failure.reason, failure.detail, failure.why)
        found = await tier.last_purges(space_of(service), [name.decode("latin-1") for name in purge_names(copy.entry)])
        has_history = version.stamp(response_tiers.GENERATION) in (0, found.generation)  # a stored response may lack one
        return max(found.stamps) >= version.newest or not has_history or self._copies.is_invalidated(copy)

    async def flush(self) -> list[str]:
        """Send the pending purges now, and return the names of the tiers that still lack some."""
        reasons = await asyncio.gather(*(writer.flush() for writer in self._writers))
        return [writer.tier.name for writer, reason in zip(self._writers, reasons, strict=True) if reason]

    async def drain(self, timeout_s: float) -> None:
        await asyncio.gather(*(writer.drain(timeout_s) for writer in self._writers))

    def start(self) -> None:
        """Follow the logs until `stop`."""
        self._timer = asyncio.get_running_loop().call_later(POLL_S, self.start)
        for service in self._services():
            for follower in self._followers_of(service):
                follower.poll()

    def follow(self, service: str) -> None:
        """Begin to read the service's logs before its first response is cached, so that no later purge is skipped."""
        for follower in self._followers_of(service):
            if not follower.has_read:
                follower.poll()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
        for writer in self._writers:
            writer.stop()
        for followers in self._followers.values():
            for follower in followers:
                follower.stop()

    def _followers_of(self, service: str) -> list[PurgeFollower]:
        followers = self._followers.setdefault(service, [])
        for writer in self._writers[len(followers) :]:
            followers.append(PurgeFollower(writer, space_of(service), self, followers[-1] if followers else None))
        return followers

    def _count(self, purges: int, reason: str) -> None:
        for _ in range(purges):
            self._copies.stats.wrote("purge", reason or "done")

    # -- PurgeSubscriber

    def on_purge(self, purge: Purge) -> None:
        """Apply a purge to everything in memory or in flight, since its stamp and those of responses come from different clocks."""
        if self._has_gossip and purge.stamp >= self._started_stamp:
            return
        if (purge.tag, purge.stamp) in self._own:
            return
        store = self._copies.path.store
        name = purge.tag.encode("latin-1", "replace")
        if not self._has_gossip:
            is_one_url = name.startswith((b"u:", b"k:"))
            store.purges.raise_to(name if is_one_url else EVERY_FILL, store.purges.after_all(purge.stamp))
        store.purges.raise_to(name, purge.stamp)
        store.purge(self._entries_named(name), soft=False)

    def _entries_named(self, name: bytes) -> list[Entry]:
        """Return the entries in memory that have this purge name (`purge_names`)."""
        store = self._copies.path.store
        kind, value = name[:2], name[2:]
        if kind == b"t:":
            return store.of_tag(value)
        if kind == b"h:":
            return store.of_host(value)
        if kind == b"s:":
            return [entry for entry in store.entries() if entry.service.encode() == value]
        if kind == b"k:":
            return [entry for entry in store.of_host(_host_of(value)) if entry.key.partition(b"\x00")[0] == value]
        host, slash, path = value.partition(b"/")
        return store.of_url(host, slash + path)

    async def on_gap(self) -> None:
        """Do nothing: each response from a tier is looked up in its index."""

    def on_caught_up(self, read_at: float) -> None:
        """Do nothing: the freshness of responses in memory rests on gossip."""

    def on_loss(self) -> None:
        """Do nothing: a lost ledger changes the generation, which invalidates the tier's responses."""


def _host_of(key: bytes) -> bytes:
    """Return the authority in a primary key (`agent.cache.http.rules.key_of`)."""
    return key.rpartition(b" ")[2].partition(b"/")[0]


def _service_tag(namespace: str) -> str:
    return "s:" + service_of(namespace).encode().decode("latin-1")
