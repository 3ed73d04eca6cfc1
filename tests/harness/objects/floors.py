"""Stands in for the consensus group in tests of the object cache."""

from agent.cache.objects.core.version import Version
from agent.cache.objects.interfaces import Refused


class FakeVersionOracle:
    """A fake of the consensus group's version floors."""

    def __init__(self) -> None:
        self.floors: dict[bytes, Version] = {}
        self.away = False

    async def floor(self, namespace: str, key: bytes) -> Version | None:
        if self.away:
            raise Refused("not_ready", "no leader")
        return self.floors.get(key)

    async def raise_to(self, namespace: str, key: bytes, version: Version) -> None:
        if self.away:
            raise Refused("not_ready", "no leader")
        if key not in self.floors or version.rank > self.floors[key].rank:
            self.floors[key] = version

    async def replace(self, namespace: str, key: bytes, floor: Version | None, version: Version, ttl_ms: int) -> bool:
        if await self.floor(namespace, key) != floor:
            return False
        self.floors[key] = version
        return True
