"""Connects the HTTP and object caches to peers and Redis tiers."""

import asyncio
import contextlib
import random
from typing import TYPE_CHECKING, Final

from agent.cache.http.config import CachePolicy
from agent.cache.http.rules import key_of
from agent.cache.peers.owner import CacheSpace
from agent.cache.peers.service import PeerCache
from agent.cluster.config import ClusterWarm
from agent.cluster.discovery import parse_place
from agent.cluster.gossip.bloom import may_hold
from agent.cluster.gossip.facts import HotKeys
from agent.core.host_port import Place, host_of, port_of
from agent.features.objects.spec import OBJECTS
from agent.features.shared_cache.status import WarmUpStatus
from agent.features.tiers.spec import TIERS
from agent.framework.config import Settings
from agent.framework.context import AgentContext
from agent.proxy.remote_cache.hotlist import PLACE, HotList
from agent.proxy.remote_cache.service import RemoteCache
from agent.proxy.remote_cache.spaces import space_of
from agent.proxy.remote_cache.warmup import CacheWarmer

if TYPE_CHECKING:
    from agent.cache.redis.interfaces import Tier
    from agent.cluster.node import ClusterNode

DIGEST_MEMBERS_MAX: Final = 64
"""In larger fleets, a miss does not search the hot-key digests."""
FLUSH_S: Final = 2.0
"""Time allowed at shutdown to flush queued tier writes."""
HANDOVER_S_MIN: Final = 2.0
"""Objects get at least this long to reach their owners, even if connections used up the drain timeout."""


class SharedCache:
    """Owns the shared cache's components, and starts and stops them."""

    def __init__(self, agent: AgentContext, settings: Settings, node: ClusterNode | None) -> None:
        self._agent = agent
        self._node = node
        self.peers = settings.cluster.peers if settings.cluster is not None else None
        self.tiers: list[Tier] = list(agent.get(TIERS) or ())
        self._objects = agent.get(OBJECTS)
        self.fleet = (
            PeerCache(self.peers, node, self._advertised_address, random.SystemRandom())
            if self.peers is not None and node is not None
            else None
        )
        origin = f"{agent.agent_id[:48]}~{random.SystemRandom().getrandbits(40):x}"
        self.remote_cache = RemoteCache(agent.path, agent.log, self.fleet, self.tiers, settings.agent.region, origin, self._holders)
        if self.remote_cache.remote is not None and self.peers is not None:
            self.remote_cache.remote.lease_ms = int(self.peers.lease * 1000)
        self.remote_cache.is_url_owner = self._is_url_owner
        region = settings.agent.region
        remote = self.remote_cache
        self._hot_list = (
            HotList(remote.copies, self.tiers[0], region, origin, remote.services, self._writes_hot_list, remote.purges.is_purged)
            if self.tiers
            else None
        )
        self._listing: asyncio.Task[None] | None = None
        self._warming: CacheWarmer | None = None

    async def start(self) -> None:
        """Raises OSError if it cannot listen."""
        self.install()
        if self.fleet is not None and self.peers is not None:
            bind = self.peers.bind
            try:
                await self.fleet.start((host_of(bind), 0) if port_of(bind) == 0 else parse_place(bind, 0))
            except OSError as error:
                raise OSError(f"cluster.peers.bind: {error}") from None
        warm = self.peers.warm if self.peers is not None else ClusterWarm()
        if warm.enabled and (self.remote_cache.services() or (self.fleet is not None and self.fleet.spaces)):
            self._warming = CacheWarmer(self.fleet, warm, self._agent.log, self._expects_peers, self._hot_list)
            self._warming.start()
        if self._hot_list is not None:
            self.remote_cache.purges.start()
            self._listing = asyncio.get_running_loop().create_task(self._hot_list.run())

    def install(self) -> None:
        """Apply the initial or reloaded configuration."""
        stores = self.remote_cache.peer_stores()
        self._agent.path.remote_cache = self.remote_cache if stores else None
        if self.fleet is not None and self.peers is not None:
            spaces: dict[str, CacheSpace] = dict(stores)
            objects = self._objects
            if objects is not None:
                from agent.cache.objects.peer_store import PeerObjectStore
                from agent.cache.objects.peers import SPACE, PeerTier

                store = spaces[SPACE] = PeerObjectStore(objects)
                objects.peers = objects.peers or PeerTier(self.fleet, int(self.peers.lease * 1000), store.on_wait_ended)
            self.fleet.share(spaces)

    @property
    def warm(self) -> WarmUpStatus | None:
        """Warm-up progress or result. None if there is no warm-up."""
        warming = self._warming
        if warming is None:
            return None
        return {
            "outcome": warming.outcome,
            "entries": warming.things,
            "bytes": warming.bytes,
            "peers": warming.peers,
            "seconds": round(warming.seconds, 3),
        }

    def key_of(self, service: str, host: bytes, target: bytes) -> bytes:
        """The primary key of a URL."""
        cluster = self._agent.path.clusters.get(service)
        return key_of(service, host.lower(), target, cluster.service.cache if cluster is not None else CachePolicy())

    @property
    def warming(self) -> str:
        """Why warm-up is delaying readiness, or empty if it is not."""
        return self._warming.reason if self._warming is not None else ""

    def withdraw(self) -> None:
        """Withdraw from the peer cache before shutdown."""
        if self.fleet is not None:
            self.fleet.withdraw()

    def reinstate(self) -> None:
        if self.fleet is not None:
            self.fleet.reinstate()

    async def drain(self, deadline: float) -> None:
        """Hand the objects that only agents store to the peers that stay."""
        if self.fleet is None:
            return
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout_at(max(deadline, self._agent.loop.time() + HANDOVER_S_MIN)):
                if await self.fleet.hand_over():
                    return
        self._agent.log.warning("objects that the peers did not take are lost")

    async def stop(self) -> None:
        if self._warming is not None:
            await self._warming.stop()
        if self._listing is not None:
            self._listing.cancel()
            await asyncio.gather(self._listing, return_exceptions=True)
        if self._hot_list is not None and self._agent.path.remote_cache is not None:
            await self._hot_list.write_all()  # lets the next agent warm up even if no peer is left
        self._agent.path.remote_cache = None
        if self._objects is not None and self._objects.peers is not None:
            self._objects.peers.stop()
        if self.remote_cache.remote is not None:
            await asyncio.gather(self.remote_cache.remote.flush(FLUSH_S), self.remote_cache.purges.drain(FLUSH_S))
        await self.remote_cache.stop()
        if self.fleet is not None:
            await self.fleet.stop()

    # -- callbacks

    def _advertised_address(self, listening: int) -> Place:
        assert self._node is not None and self.peers is not None
        return self._node.advertised_place(self.peers.advertise, (host_of(self.peers.bind), listening))

    def _writes_hot_list(self, service: str) -> bool:
        """Whether this agent is the one member that writes the service's hot-key list."""
        return self.fleet is None or self.fleet.owner(space_of(service), PLACE) in ("", self.fleet.name)

    def _is_url_owner(self, service: str, name: bytes) -> bool:
        """Two members own a purge, so that one still does while their views of the membership differ."""
        ring = self.fleet.ring(space_of(service)) if self.fleet is not None else None
        if self.fleet is None or ring is None or len(ring.members) <= 2:
            return True
        return self.fleet.name in (ring.owner(name), ring.second(name))

    def _holders(self, key: bytes) -> list[str]:
        node, fleet = self._node, self.fleet
        if node is None or fleet is None or len(node.peers.live) > DIGEST_MEMBERS_MAX:
            return []
        found = []
        for name in fleet.places:
            hot = node.fact_of(name, "hot")
            if isinstance(hot, HotKeys) and may_hold(hot, key):
                found.append(name)
        return found

    def _expects_peers(self) -> bool:
        """Whether any seeds or discovery sources are configured."""
        node = self._node
        if node is None or self.fleet is None:
            return False
        config = node.config
        found = config.discovery
        return bool(config.seeds or found.dns or found.srv or found.file or found.mdns)
