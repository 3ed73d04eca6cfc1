"""A tier with its own event loop for synchronous tests, and sample records."""

import asyncio
import itertools
from collections.abc import Awaitable, Callable
from typing import Any

import uvloop

from agent.cache.objects.core.version import Version, encode, first
from agent.cache.redis.config import TierConfig
from agent.cache.redis.interfaces import Key, Tier
from agent.cache.redis.tier import RedisTier
from tests.harness.redis.servers import GROUP, RedisCluster, RedisSentinel, RedisServer

STAMP = 1_000_000 << 16
_numbers = itertools.count(1)


def record(version: Version, payload: bytes = b"", tombstone: bool = False) -> bytes:
    """Bytes with a valid record header."""
    return bytes((0xD0, 1, int(tombstone), 0)) + encode(version) + payload


def version(stamp: int, origin: str = "web-1") -> Version:
    return first("eu", STAMP + stamp, origin)


def new_key(namespace: str = "test") -> Key:
    """A key that no other test uses."""
    return Key(namespace, b"key %d" % next(_numbers))


def settings(servers: RedisServer | RedisCluster | RedisSentinel, **changes: Any) -> TierConfig:
    """Tier settings for these servers. The timeout is generous for busy machines; fault tests set their own."""
    given: dict[str, Any] = {"timeout": 5.0, "connect_timeout": 5.0}
    if isinstance(servers, RedisServer):
        given["nodes"] = (servers.address,)
    else:
        given["nodes"] = tuple(servers.addresses)
        given |= {"mode": "cluster"} if isinstance(servers, RedisCluster) else {"mode": "sentinel", "master": GROUP}
    return TierConfig(**(given | changes))


async def started(config: TierConfig, name: str = "l2") -> RedisTier:
    """Leases are granted a minute at a time, because no loop renews them between a test's calls."""
    tier = RedisTier(name, config)
    tier.holding.step_ms = 60_000
    tier.start()
    return tier


class TierRig:
    """`make` runs in the rig's loop. `put_raw` stores arbitrary bytes under a key, bypassing the tier."""

    def __init__(self, make: Callable[[], Awaitable[Tier]], put_raw: Callable[[Tier, Key, bytes], Awaitable[Any]]) -> None:
        self._runner = asyncio.Runner(loop_factory=uvloop.new_event_loop)
        self._put_raw = put_raw

        async def begin() -> Tier:
            return await make()

        self.tier = self._runner.run(begin())

    def run[T](self, work: Awaitable[T]) -> T:
        async def whole() -> T:
            return await work

        return self._runner.run(whole())

    def put_raw(self, key: Key, data: bytes) -> None:
        self.run(self._put_raw(self.tier, key, data))

    def close(self) -> None:
        close = getattr(self.tier, "close", None)
        if close is not None:
            self.run(close())
        self._runner.close()
