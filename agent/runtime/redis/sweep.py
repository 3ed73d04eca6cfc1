"""Deletes matching records from a tier with an incremental SCAN of each node."""

import asyncio
from collections.abc import Callable
from typing import Final

from hiredis import ReplyError

from agent.runtime.redis.interfaces import Key, TierError
from agent.runtime.redis.tier import RedisTier

COUNT: Final = 500
"""Keys scanned per step, which takes the server about 0.2 ms."""
STEP_TIMEOUT_S: Final = 1.0


async def sweep(tier: RedisTier, wanted: Callable[[Key], bool]) -> int:
    """Unlink the records that `wanted` selects and return their number. Concurrent writes may remain. Raises TierError."""
    count = 0
    for node in list(tier.client.node_pool.serving):
        cursor: bytes = b"0"
        while True:
            connection = node.connection()
            if connection is None:
                raise TierError("gone", node.name)
            reply = await connection.call("SCAN", cursor, "COUNT", COUNT, timeout_s=STEP_TIMEOUT_S)
            if isinstance(reply, ReplyError):
                tier.client.denials.note("SCAN", str(reply))
                raise TierError("protocol", str(reply))
            cursor, names = reply
            matching = [name for name in names if (key := tier.names.key(name)) is not None and wanted(key)]
            for unlink_reply in await asyncio.gather(*(connection.call("UNLINK", name, timeout_s=STEP_TIMEOUT_S) for name in matching)):
                if isinstance(unlink_reply, ReplyError):  # the key has moved, so the sweep must be repeated
                    tier.client.denials.note("UNLINK", str(unlink_reply))
                    raise TierError("protocol", str(unlink_reply))
            count += len(matching)
            if cursor == b"0":
                break
    return count
