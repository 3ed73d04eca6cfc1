"""In-process peer caches on real sockets, with a table in place of gossip."""

import asyncio
import random
from collections.abc import Awaitable
from types import SimpleNamespace
from typing import Any

from agent.cache.peers.service import PeerCache
from agent.cluster.config import ClusterPeers
from agent.cluster.gossip.facts import CacheSharing, decode
from agent.runtime.log import Logger
from tests.harness.wait import until

SPACE = "http.web"


class MemorySpace:
    """A key space that stores bytes. The part of a key before a NUL chooses its owner."""

    def __init__(self) -> None:
        self.things: dict[bytes, bytes] = {}
        self.refuses = False
        self.shifts: list[float] = []

    def owner_key(self, key: bytes) -> bytes:
        return key.partition(b"\0")[0]

    def lookup(self, key: bytes) -> bytes | None:
        return self.things.get(key)

    def take(self, key: bytes, body: bytes, shift_s: float) -> bool:
        self.shifts.append(shift_s)
        if not self.refuses:
            self.things[key] = body
        return not self.refuses

    def hottest(self, start: bytes, bytes_max: int, keys_max: int) -> tuple[list[tuple[bytes, bytes]], bytes]:
        keys = sorted(key for key in self.things if key >= start)
        page = [(key, self.things[key]) for key in keys[:2]]
        return page, keys[2] if len(keys) > 2 else b""


class RecordSpace(MemorySpace):
    """A key space that only agents store."""

    def is_full_for(self, key: bytes, body: bytes) -> bool:
        return False

    def record_keys(self) -> list[bytes]:
        return list(self.things)

    def record_of(self, key: bytes, decided: bytes = b"") -> bytes | None:
        return self.things.get(key)


class Gossip:
    """Every agent's advertised state, instantly visible to all."""

    def __init__(self) -> None:
        self.said: dict[str, tuple[str, CacheSharing]] = {}
        self.version = 0

    def node(self, name: str, region: str, keys: tuple[bytes, ...]) -> Any:
        gossip = self

        class Peers:
            @property
            def version(self) -> int:
                return gossip.version

            @property
            def live(self) -> dict[str, Any]:
                return {other: SimpleNamespace(region=said[0]) for other, said in gossip.said.items() if other != name}

            def facts(self, other: str) -> dict[str, Any]:
                return {"shares": gossip.said[other][1]}

        def tell(value: bytes) -> None:
            fact = decode("shares", value)
            assert isinstance(fact, CacheSharing)
            gossip.said[name] = (region, fact)
            gossip.version += 1

        return SimpleNamespace(
            name=name,
            region=region,
            config=SimpleNamespace(name="blue"),
            keys=SimpleNamespace(ring=SimpleNamespace(keys=keys) if keys else None),
            tls=None,
            log=Logger("error"),
            peers=Peers(),
            has_joined=lambda: True,
            publisher=SimpleNamespace(publish_cache_sharing=tell),
        )

    def gone(self, name: str) -> None:
        del self.said[name]
        self.version += 1


class PeerCaches:
    """Several peer caches. An async context manager."""

    space_type = MemorySpace

    def __init__(self, *names: str, keys: tuple[bytes, ...] = (bytes(range(32)),), regions: dict[str, str] | None = None, **config: Any):
        self.gossip = Gossip()
        self.names = names
        self.keys = keys
        self.regions = regions or {}
        self.config = ClusterPeers(**{"timeout": 1.0, **config})
        self.fleets: dict[str, PeerCache] = {}
        self.peer_stores: dict[str, MemorySpace] = {}

    async def add(self, name: str) -> PeerCache:
        node = self.gossip.node(name, self.regions.get(name, "eu"), self.keys)
        fleet = self.fleets[name] = PeerCache(self.config, node, lambda port: ("127.0.0.1", port), random.Random(name))
        shelf = self.peer_stores[name] = self.space_type()
        fleet.spaces[SPACE] = shelf
        await fleet.start(("127.0.0.1", 0))
        return fleet

    async def drop(self, name: str) -> None:
        """Stop a peer and remove it from membership."""
        await self.fleets.pop(name).stop()
        self.gossip.gone(name)

    async def __aenter__(self) -> PeerCaches:
        for name in self.names:
            await self.add(name)
        await until(lambda: all(self.agree(fleet) for fleet in self.fleets.values()), "all to know all")
        return self

    def agree(self, fleet: PeerCache) -> bool:
        ours = self.regions.get(fleet.name, "eu")
        return set(fleet.others(SPACE)) | {fleet.name} == {name for name in self.fleets if self.regions.get(name, "eu") == ours}

    async def __aexit__(self, *_: object) -> None:
        await asyncio.gather(*(fleet.stop() for fleet in self.fleets.values()))

    def key_of(self, owner: str) -> bytes:
        """A key that this peer owns."""
        fleet = self.fleets[owner]
        ring = fleet.ring(SPACE)
        assert ring is not None
        return next(key for number in range(10_000) if ring.owner(key := b"key %d" % number) == owner)


def run(what: Awaitable[Any]) -> Any:
    async def inside() -> Any:
        async with asyncio.timeout(120):
            return await what

    return asyncio.run(inside())
