"""Fills a new agent's cache with the fleet's hottest entries before it reports ready."""

import asyncio
import time
import traceback
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from agent.cache.peers.channel import PeerRequestError
from agent.cache.redis.interfaces import TierError
from agent.runtime.log import Logger

if TYPE_CHECKING:
    from agent.cache.peers.service import PeerCache
    from agent.cluster.config import ClusterWarm
    from agent.proxy.remote_cache.hotlist import HotList

POLL_S: Final = 0.05
PEERS_MAX: Final = 3
"""Maximum peers to query. Their hot keys mostly overlap."""
BYTES_MAX: Final = 16 * 1024 * 1024
SEARCH_SHARE: Final = 1 / 3
"""The part of `timeout` for which the agent waits for a peer, and then for L2, before it starts cold."""


class CacheWarmer:
    """Runs the warm-up. `reason` explains why the agent is not ready, and is empty afterwards."""

    def __init__(
        self,
        fleet: PeerCache | None,
        config: ClusterWarm,
        log: Logger,
        expects_peers: Callable[[], bool],
        hot_list: HotList | None = None,
    ) -> None:
        """`fleet` is None without a peer cache. `expects_peers` returns whether peers may exist. `hot_list` is the fallback source."""
        self._fleet = fleet
        self._config = config
        self._log = log
        self._expects_peers = expects_peers
        self._hot_list = hot_list
        self.things = 0
        self.bytes = 0
        self.peers: list[str] = []
        self.seconds = 0.0
        self.outcome = ""
        """done, alone, timeout, full or fault, once it is over."""
        self.reason = "warming up: looking for peers" if expects_peers() else "warming up: reading l2" if hot_list is not None else ""
        self._task: asyncio.Task[None] | None = None

    def start(self) -> None:
        self._task = asyncio.get_running_loop().create_task(self._run())

    async def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)

    async def _run(self) -> None:
        started = time.monotonic()
        try:
            async with asyncio.timeout(self._config.timeout):
                self.outcome = await self._warm()
        except TimeoutError:
            self.outcome = "timeout"
        except Exception:
            self.outcome = "fault"
            self._log.error("cache_warming_error", text=traceback.format_exc(limit=-4))
        finally:
            self.reason = ""
            self.seconds = time.monotonic() - started
        self._log.info("warm", outcome=self.outcome, things=self.things, bytes=self.bytes, peers=self.peers, took_s=round(self.seconds, 3))

    async def _warm(self) -> str:
        """Fetch from each peer in turn. Pages alternate between spaces, so no space uses the whole budget."""
        fleet = self._fleet
        if fleet is None or not self._expects_peers() or not await self._wait_for_peers(fleet):
            return await self._from_tier()
        for rank in range(PEERS_MAX):
            peers = ((space, fleet.others(space)[rank : rank + 1]) for space in sorted(fleet.spaces))
            wanted = deque((space, found[0], b"") for space, found in peers if found)
            while wanted:
                space, peer, start = wanted.popleft()
                try:
                    page, start, shift_s = await fleet.hottest(peer, space, start)
                except PeerRequestError:
                    continue
                if not self._keep(fleet, peer, space, page, shift_s):
                    return "full"
                if start:
                    wanted.append((space, peer, start))
        return "done"

    async def _wait_for_peers(self, fleet: PeerCache) -> bool:
        deadline = time.monotonic() + self._config.timeout * SEARCH_SHARE
        while not any(fleet.others(space) for space in fleet.spaces):
            if time.monotonic() >= deadline:
                return False
            await asyncio.sleep(POLL_S)
        return True

    async def _from_tier(self) -> str:
        """With no peers available, load the hot-key lists that earlier agents stored in the tier."""
        hot_list = self._hot_list
        if hot_list is None:
            return "alone"
        self.reason = "warming up: reading l2"
        deadline = time.monotonic() + self._config.timeout * SEARCH_SHARE
        while True:
            try:
                full = not await self._load_hot_lists(hot_list)
                break
            except TierError:
                if self.things or time.monotonic() >= deadline:
                    return "done" if self.things else "alone"
                await asyncio.sleep(POLL_S)  # it may not be connected yet
        if self.things:
            self.peers.append("l2")
        return "full" if full else "done" if self.things else "alone"

    async def _load_hot_lists(self, hot_list: HotList) -> bool:
        """Return False when the size budget is used up. Raises TierError."""
        for service in sorted(hot_list.services()):
            if not await hot_list.fetch(service, BYTES_MAX - self.bytes, self._count_entry):
                return False
        return True

    def _count_entry(self, size_bytes: int) -> None:
        self.things += 1
        self.bytes += size_bytes

    def _keep(self, fleet: PeerCache, peer: str, space: str, page: list[tuple[bytes, bytes]], shift_s: float) -> bool:
        """Store a page of entries. Return False when the size budget is used up."""
        store = fleet.spaces.get(space)
        if peer not in self.peers and page:
            self.peers.append(peer)
        for key, body in page:
            if self.bytes + len(body) > BYTES_MAX:
                return False
            if store is not None and store.take(key, body, shift_s):
                self._count_entry(len(body))
        self.reason = f"warming up: {self.things} entries, {self.bytes} bytes so far, from {', '.join(self.peers)}"
        return True
