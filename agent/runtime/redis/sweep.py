"""Deletes matching records from a tier with an incremental SCAN of each node."""

import asyncio
from collections.abc import Callable
from typing import Final

from hiredis import ReplyError

from agent.runtime.redis.interfaces import Key, TierError
from agent.runtime.redis.tier import RedisTier

COUNT: Final = 500
"""Keys that a server looks at in one step: some 0.2 ms."""
STEP_TIMEOUT_S: Final = 1.0


async def sweep(tier: RedisTier, wanted: Callable[[Key], bool]) -> int:
    """Unlinks the records that are wanted out; how many. What is put meanwhile may stay. Raises TierError."""
    count = 0
    for node in list(tier.client.roster.serving):
        cursor: bytes = b"0"
        while True:
            connection = node.connection()
            if connection is None:
                raise TierError("gone", node.name)
            answer = await connection.call("SCAN", cursor, "COUNT", COUNT, timeout_s=STEP_TIMEOUT_S)
            if isinstance(answer, ReplyError):
                raise TierError("protocol", str(answer))
            cursor, names = answer
            gone = [name for name in names if (key := tier.names.key(name)) is not None and wanted(key)]
            for told in await asyncio.gather(*(connection.call("UNLINK", name, timeout_s=STEP_TIMEOUT_S) for name in gone)):
                if isinstance(told, ReplyError):  # it has moved meanwhile: all over again
                    raise TierError("protocol", str(told))
            count += len(gone)
            if cursor == b"0":
                break
    return count
