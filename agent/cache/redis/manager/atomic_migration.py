"""Atomic slot migration with ``CLUSTER MIGRATION``, available since Redis 8.4.

The target copies the slots and concurrent writes, then takes ownership in one step, so a failover leaves no slot partly moved.
"""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from agent.cache.redis.cluster.plan import Move
from agent.cache.redis.cluster.sample import parse_info, supports_atomic_migration
from agent.cache.redis.cluster.slots import ranges
from agent.cache.redis.manager.fleet import Unreachable
from agent.cache.redis.manager.mover import Mover, TargetFull, TopologyChanged
from agent.cache.redis.manager.node import Node, NodeError, ReplyError

SLOTS_MAX: Final = 256
"""Per batch. The source forks for each batch, and a failed batch is copied again."""
BYTES_MAX: Final = 256 * 1024 * 1024
POLL_S: Final = 0.02
"""The interval between status polls."""
RETRY_S: Final = 0.1
REFUSALS_MAX: Final = 20
"""Consecutive error replies after which the error counts as permanent, such as a missing permission."""


class AtomicMigrator:
    """Calls `trouble` with the reason for each wait."""

    def __init__(self, mover: Mover, trouble: Callable[[str], None] = lambda _: None, patience_s: float = 60.0) -> None:
        self.mover = mover
        self.fleet = mover.fleet
        self.trouble = trouble
        self.patience_s = patience_s

    async def can(self, source: str) -> bool:
        """Whether this source node supports atomic migration. Raises NodeError."""
        return supports_atomic_migration(await self.mover.version(source))

    def at_once(self, moves: Iterable[Move]) -> list[Move]:
        """The first batch of moves between two nodes: at least one, and otherwise at most a second's worth of the rate limits."""
        pace = self.mover.throttle.pace
        keys, size = pace.keys_per_s or float("inf"), min(pace.bytes_per_s or BYTES_MAX, BYTES_MAX)
        chosen: list[Move] = []
        for move in moves:
            keys, size = keys - move.keys, size - move.bytes
            if chosen and (keys < 0 or size < 0 or len(chosen) == SLOTS_MAX):
                break
            chosen.append(move)
        return chosen

    async def take(self, moves: Sequence[Move], target: str) -> str:
        """Migrate slots to the target or its successor. Returns an error message, or an empty string.

        Raises TargetFull or Unmovable before anything has moved.
        """
        loop = asyncio.get_running_loop()
        deadline = loop.time() + self.patience_s
        refused, why = 0, ""
        while loop.time() < deadline and refused < REFUSALS_MAX:
            try:
                topology = await self.fleet.refresh()
                successor = topology.successor(target)
                if successor is None:
                    raise TopologyChanged(f"{topology.name(target)} has failed and no replica has taken over yet")
                left = [move for move in moves if topology.owners[move.slot] != successor.id]
                if not left:
                    self.mover.figures.slots += len(moves)
                    self.mover.figures.recovered += bool(why)
                    return ""
                owner = topology.owners[left[0].slot]
                await self._import([move for move in left if topology.owners[move.slot] == owner], owner, successor.id)
                continue
            except (NodeError, Unreachable, ReplyError, TopologyChanged) as error:
                if not why:
                    self.trouble(f"{len(moves)} slots: {error}; waiting to retry")
                why = str(error)
                refused = refused + 1 if isinstance(error, ReplyError) else 0
            await asyncio.sleep(RETRY_S)
        return f"aborted: {why}"

    async def _import(self, moves: list[Move], owner: str, successor: str) -> None:
        """Raises NodeError, ReplyError, TopologyChanged, TargetFull, Unmovable."""
        source, target = self.fleet.node(owner), self.fleet.node(successor)
        await self.mover.see_versions(owner, successor)
        size = sum(move.bytes for move in moves)
        await _check_memory(target, size)
        counts = await source.ask_many([("CLUSTER", "COUNTKEYSINSLOT", move.slot) for move in moves])
        keys = sum(count for count in counts if isinstance(count, int))
        await self.mover.throttle.take(keys, size)
        try:
            bounds = [bound for run in ranges(move.slot for move in moves) for bound in run]
            task = await target.text("CLUSTER", "MIGRATION", "IMPORT", *bounds)
        except ReplyError as error:
            if "in progress" in error.text or "STABLE" in error.text:  # another migration, which will end
                raise TopologyChanged(str(error)) from error
            raise
        self.mover.figures.calls += 1
        await self._wait_for_import(target, task)
        self.mover.figures.keys += keys
        self.mover.figures.bytes += size
        await self.mover.pause(source, target)

    async def _wait_for_import(self, target: Node, task: str) -> None:
        """Raises NodeError, TopologyChanged."""
        while True:
            found = await target.ask("CLUSTER", "MIGRATION", "STATUS", "ID", task)
            status = _decode_map(found[0]) if found else {"state": "unknown", "last_error": "the node restarted"}
            if status["state"] == "completed":
                return
            if status["state"] in ("failed", "canceled", "unknown"):
                # Redis would retry by itself, but the nodes may have changed roles.
                await target.ask("CLUSTER", "MIGRATION", "CANCEL", "ID", task)
                raise TopologyChanged(f"{target.address}: the import {status['state']}: {status['last_error']}")
            await asyncio.sleep(POLL_S)


def _decode_map(answer: Any) -> dict[str, str]:
    """Decode a RESP2 map."""
    words = [word.decode(errors="replace") if isinstance(word, bytes) else str(word) for word in answer]
    return dict(zip(words[::2], words[1::2], strict=True))


async def _check_memory(target: Node, size: int) -> None:
    """An import ignores ``maxmemory``, after which the target would refuse every write. Raises NodeError, TargetFull."""
    memory = parse_info(await target.text("INFO", "memory"))
    limit, used = int(memory.get("maxmemory", 0)), int(memory.get("used_memory", 0))
    if limit and used + size > limit and memory.get("maxmemory_policy") == "noeviction":
        raise TargetFull(f"{target.address} has too little memory: {used} of {limit} bytes are used, and the import needs about {size}")
