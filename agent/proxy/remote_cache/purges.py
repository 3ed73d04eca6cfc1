"""Records purges of HTTP responses in the tiers' purge logs, and applies those that predate this agent.

Gossip brings a purge to every running member, and each writes it to its own tiers, because the agent that was asked may have other
tiers or none. An agent that starts later checks responses against the tiers. It also follows their logs, since a purge can reach a tier
late, after an outage or from another region.
"""

import asyncio
import time
from collections.abc import Callable, Sequence
from typing import Final

from agent.core.clocks.hybrid import COUNTER_MAX, make
from agent.core.objects.version import Version
from agent.core.peer_cache.response import Copy, purge_names
from agent.proxy.remote_cache import tiers as response_tiers
from agent.proxy.remote_cache.copies import ResponseCopies
from agent.runtime.redis.interfaces import Purge, Tier, TierError
from agent.runtime.redis.purge_log import PurgeFollower, PurgeWriter

PURGE_MARGIN_MS: Final = 60_000
"""A purge outlives the responses that it invalidates by at least this."""
POLL_S: Final = 1.0
PREFIX: Final = "http."


class ResponsePurges:
    """`services` lists the services whose responses are in `tiers`, nearest first."""

    def __init__(self, copies: ResponseCopies, tiers: Sequence[Tier], services: Callable[[], list[str]]) -> None:
        self._copies = copies
        self._services = services
        retention_ms = int(response_tiers.TTL_S_MAX * 1000) + PURGE_MARGIN_MS
        self._writers = [PurgeWriter(tier, retention_ms, _service_tag, self._count) for tier in tiers]
        self._followers: dict[str, list[PurgeFollower]] = {}
        self._started_stamp = make(int(time.time() * 1000))
        self._timer: asyncio.TimerHandle | None = None

    def __len__(self) -> int:
        """The number of purges that the slowest tier still lacks."""
        return max(map(len, self._writers), default=0)

    def write(self, names: list[bytes], services: Sequence[str]) -> None:
        """In the background, invalidate the services' responses that have these purge names, or all if there is none."""
        stamp = make(int(time.time() * 1000), COUNTER_MAX)
        for service in services:
            namespace = PREFIX + service
            own = _service_tag(namespace)
            tags = [name.decode("latin-1") for name in names] or [own]
            for tag in tags:
                if tag == own or not tag.startswith("s:"):
                    for writer in self._writers:
                        writer.add(namespace, Purge(tag, stamp))

    async def is_purged(self, tier: Tier, copy: Copy, version: Version) -> bool:
        """Whether a purge covers the tier's response, or the tier has lost the history that would show it. Raises TierError."""
        service = copy.entry.service
        nearest = self._followers_of(service)[0]
        if not nearest.has_read and (failure := await nearest.catch_up()) is not None:  # or a late purge could fall between the two
            raise TierError(failure.reason, failure.detail, failure.why)
        found = await tier.last_purges(PREFIX + service, [name.decode("latin-1") for name in purge_names(copy.entry)])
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
            followers.append(PurgeFollower(writer, PREFIX + service, self, followers[-1] if followers else None))
        return followers

    def _count(self, purges: int, reason: str) -> None:
        for _ in range(purges):
            self._copies.stats.wrote("purge", reason or "done")

    # -- PurgeSubscriber

    def on_purge(self, purge: Purge) -> None:
        if purge.stamp >= self._started_stamp:
            return
        name = purge.tag.encode("latin-1", "replace")
        self._copies.watermarks.raise_to(name, purge.stamp)
        store = self._copies.path.store
        kind, value = name[:2], name[2:]
        if kind == b"t:":
            store.purge_tag(value, soft=False)
        elif kind == b"h:":
            store.purge_host(value, soft=False)
        elif kind == b"s:":
            store.purge_service(value.decode("utf-8", "replace"), soft=False)
        elif kind == b"k:":
            store.purge_key(value)
        else:
            host, slash, path = value.partition(b"/")
            store.purge_url(host, slash + path)

    async def on_gap(self) -> None:
        """Do nothing: each response from a tier is looked up in its index."""

    def on_caught_up(self, read_at: float) -> None:
        """Do nothing: the freshness of responses in memory rests on gossip."""

    def on_loss(self) -> None:
        """Do nothing: a lost ledger changes the generation, which invalidates the tier's responses."""


def _service_tag(namespace: str) -> str:
    return "s:" + namespace.removeprefix(PREFIX).encode().decode("latin-1")
