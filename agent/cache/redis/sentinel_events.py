"""Listens to a Sentinel for failovers. After a planned one, the former primary accepts writes for seconds and gives no sign of it."""

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from itertools import cycle
from typing import Final

from agent.cache.redis.config import TierConfig
from agent.cache.redis.connect import connect
from agent.cache.redis.connection import Connection, Reply
from agent.cache.redis.interfaces import TierError
from agent.cache.redis.topology import Place

CHANNEL: Final = b"+switch-master"
PING_S: Final = 2.0
RETRY_S: Final = 1.0


async def follow_failovers(config: TierConfig, sentinels: Sequence[Place], on_change: Callable[[Place], None]) -> None:
    """Stay subscribed to one Sentinel until cancelled. `on_change` gets its address whenever the primary may have changed."""
    for sentinel in cycle(sentinels):
        with contextlib.suppress(TierError):
            await _follow(config, sentinel, on_change)
        await asyncio.sleep(RETRY_S)


async def _follow(config: TierConfig, sentinel: Place, on_change: Callable[[Place], None]) -> None:
    """Raises TierError when the connection fails, as it does if the Sentinel denies the subscription."""

    def on_push(connection: Connection, message: Reply) -> None:
        is_failover = message[0] == b"message" and message[2].split()[:1] == [config.master.encode()]
        if is_failover or message[0] == b"subscribe":  # one may have happened between two subscriptions
            on_change(sentinel)

    connection = await connect(config, *sentinel, sentinel=True)
    try:
        connection.on_push = on_push
        connection.subscribe(CHANNEL)
        while True:
            await asyncio.sleep(PING_S)
            await connection.call("PING", timeout_s=config.connect_timeout)
    finally:
        connection.close()
