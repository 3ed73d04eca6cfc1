"""Object services over tiers in memory, in one loop, under a wall clock that tests move."""

import asyncio
from collections.abc import Awaitable, Coroutine
from typing import Any

import uvloop

from agent.cache.objects.core.config import NamespaceConfig, ObjectsConfig
from agent.cache.objects.core.store import Namespace
from agent.cache.objects.put_request import PutRequest
from agent.cache.objects.service import ObjectService
from agent.cache.redis.interfaces import Tier
from tests.harness.redis.memory_tier import MemoryTier


class ObjectsRig:
    """`agents`: services of one fleet, by name; each region has an L2, all share the L3."""

    def __init__(self, l2: bool = True, l3: bool = True, **config: Any) -> None:
        self._runner = asyncio.Runner(loop_factory=uvloop.new_event_loop)
        self.now = 1_700_000_000.0
        self.config = ObjectsConfig(**{"behind_delay": 0.01, **config})
        self.l2: dict[str, MemoryTier] = {}
        self.l3 = MemoryTier("l3", lambda: self.now) if l3 else None
        self._has_l2 = l2
        self.agents: dict[str, ObjectService] = {}

    def agent(self, name: str = "a", region: str = "eu") -> ObjectService:
        """Return the named service, creating it if needed."""
        if name not in self.agents:
            tiers = self.tiers(region)

            async def make() -> ObjectService:
                return ObjectService(self.config, tiers, region, f"{name}.1", lambda: self.now)

            self.agents[name] = self._runner.run(make())
        return self.agents[name]

    def tiers(self, region: str) -> list[Tier]:
        """The tiers for an agent in that region."""
        tiers: list[Tier] = []
        if self._has_l2:
            tiers.append(self.l2.setdefault(region, MemoryTier("l2", lambda: self.now)))
        if self.l3 is not None:
            tiers.append(self.l3)
        return tiers

    def run[T](self, work: Awaitable[T]) -> T:
        async def whole() -> T:
            return await work

        return self._runner.run(whole())

    def do[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Start the operation; it progresses whenever the loop runs."""

        async def begin() -> asyncio.Task[T]:
            task = asyncio.get_running_loop().create_task(work)
            for _ in range(5):
                await asyncio.sleep(0)
            return task

        return self._runner.run(begin())

    def put(self, agent: ObjectService, key: bytes, value: bytes, namespace: str = "n", **put_request: Any) -> Any:
        return self.run(agent.put(agent.open(namespace), key, PutRequest(value, **put_request)))

    def get(self, agent: ObjectService, key: bytes, namespace: str = "n") -> tuple[str, bytes | None]:
        """The layer and the value."""
        answer = self.run(agent.get(agent.open(namespace), key))
        return answer.layer, answer.record.payload if answer.found and answer.record is not None else None

    def follow_purges(self, agent: ObjectService) -> None:
        """Read the tiers' purge logs once, as a running agent does at each heartbeat."""

        async def follow() -> None:
            await asyncio.gather(*agent.purges.poll())

        self.run(follow())

    def close(self) -> None:
        for agent in self.agents.values():
            self.run(agent.stop())
        self._runner.close()


def space(rig: ObjectsRig, agent: str = "a", name: str = "n") -> Namespace:
    return rig.agent(agent).open(name)


__all__ = ["NamespaceConfig", "ObjectsRig", "PutRequest", "space"]
