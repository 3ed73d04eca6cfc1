"""Deletes matching records from every node of a tier."""

from collections.abc import Callable

from agent.cache.redis.interfaces import Key, TierError
from agent.cache.redis.node_sweep import NodeSweep
from agent.cache.redis.tier import RedisTier


async def sweep(tier: RedisTier, wanted: Callable[[Key], bool]) -> int:
    """Unlink the records that `wanted` selects and return their number. Concurrent writes may remain. Raises TierError."""
    count = 0
    for node in list(tier.client.node_pool.serving):
        node_sweep = NodeSweep(tier.names, wanted, tier.client.denials.note)
        has_more = True
        while has_more:
            connection = node.connection()
            if connection is None:
                raise TierError("gone", node.name)
            has_more = await node_sweep.step(connection)
        count += node_sweep.count
    return count
