"""Slots that Redis moves by itself, many at once: its ``CLUSTER MIGRATION``, from 8.4 on.

The target copies them and what is written meanwhile, and then has them all at one moment. Until then they are the source's, so whoever
fails over in the middle, nothing is half moved. Slots that a `Mover` moves key by key are not safe there: a replica that takes over from
the target drops what that had of slots on their way."""

import asyncio
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from agent.core.rediscluster.plan import Move
from agent.core.rediscluster.sample import moves_whole, parse_info
from agent.core.rediscluster.slots import ranges
from agent.runtime.redis.manager.fleet import NotReached
from agent.runtime.redis.manager.mover import Changed, Full, Mover
from agent.runtime.redis.manager.node import Node, NodeError, Refused

SLOTS_MAX: Final = 256
"""At once: the source forks for each time, and what was copied is copied again where it fails."""
BYTES_MAX: Final = 256 * 1024 * 1024
LOOK_S: Final = 0.02
"""How often it is asked whether it is done."""
RETRY_S: Final = 0.1
REFUSALS_MAX: Final = 20
"""In a row: what is refused for so long (no permission) is not granted by waiting."""


class Taker:
    """`trouble` hears of what is waited for."""

    def __init__(self, mover: Mover, trouble: Callable[[str], None] = lambda _: None, patience_s: float = 60.0) -> None:
        self.mover = mover
        self.fleet = mover.fleet
        self.trouble = trouble
        self.patience_s = patience_s

    async def can(self, source: str) -> bool:
        """Whether the node with this id gives slots away so. Raises NodeError."""
        return moves_whole(await self.mover.version(source))

    def at_once(self, moves: Iterable[Move]) -> list[Move]:
        """Of moves from one node to another, the first that go together: no more than the pace allows in a second, one at least."""
        pace = self.mover.throttle.pace
        keys, octets = pace.keys_per_s or float("inf"), min(pace.bytes_per_s or BYTES_MAX, BYTES_MAX)
        chosen: list[Move] = []
        for move in moves:
            keys, octets = keys - move.keys, octets - move.bytes
            if chosen and (keys < 0 or octets < 0 or len(chosen) == SLOTS_MAX):
                break
            chosen.append(move)
        return chosen

    async def take(self, moves: Sequence[Move], target: str) -> str:
        """Bring slots of one node to the target, or to who takes over from it. Empty when they are there, else why they are not.

        Raises Full, Unmovable (nothing has moved then)."""
        loop = asyncio.get_running_loop()
        ends = loop.time() + self.patience_s
        refused, why = 0, ""
        while loop.time() < ends and refused < REFUSALS_MAX:
            try:
                topology = await self.fleet.refresh()
                heir = topology.successor(target)
                if heir is None:
                    raise Changed(f"{topology.name(target)} has failed and no replica has taken over yet")
                left = [move for move in moves if topology.owners[move.slot] != heir.id]
                if not left:
                    self.mover.figures.slots += len(moves)
                    self.mover.figures.recovered += bool(why)
                    return ""
                owner = topology.owners[left[0].slot]
                await self._import([move for move in left if topology.owners[move.slot] == owner], owner, heir.id)
                continue
            except (NodeError, NotReached, Refused, Changed) as error:
                if not why:
                    self.trouble(f"{len(moves)} slots: {error}; waiting to retry")
                why = str(error)
                refused = refused + 1 if isinstance(error, Refused) else 0
            await asyncio.sleep(RETRY_S)
        return f"aborted: {why}"

    async def _import(self, moves: list[Move], owner: str, heir: str) -> None:
        """Raises NodeError, Refused, Changed, Full, Unmovable."""
        source, target = self.fleet.node(owner), self.fleet.node(heir)
        await self.mover.see_versions(owner, heir)
        octets = sum(move.bytes for move in moves)
        await _see_room(target, octets)
        counts = await source.ask_many([("CLUSTER", "COUNTKEYSINSLOT", move.slot) for move in moves])
        keys = sum(count for count in counts if isinstance(count, int))
        await self.mover.throttle.take(keys, octets)
        try:
            bounds = [bound for run in ranges(move.slot for move in moves) for bound in run]
            task = await target.text("CLUSTER", "MIGRATION", "IMPORT", *bounds)
        except Refused as error:
            if "in progress" in error.text or "STABLE" in error.text:  # somebody else's, which ends
                raise Changed(str(error)) from error
            raise
        self.mover.figures.calls += 1
        await self._done(target, task)
        self.mover.figures.keys += keys
        self.mover.figures.bytes += octets
        await self.mover.pause(source, target)

    async def _done(self, target: Node, task: str) -> None:
        """Raises NodeError, Changed."""
        while True:
            found = await target.ask("CLUSTER", "MIGRATION", "STATUS", "ID", task)
            told = _names(found[0]) if found else {"state": "unknown", "last_error": "the node restarted"}
            if told["state"] == "completed":
                return
            if told["state"] in ("failed", "canceled", "unknown"):
                # It would try again by itself; but where to, is for who sees the whole cluster to say.
                await target.ask("CLUSTER", "MIGRATION", "CANCEL", "ID", task)
                raise Changed(f"{target.address}: the import {told['state']}: {told['last_error']}")
            await asyncio.sleep(LOOK_S)


def _names(answer: Any) -> dict[str, str]:
    """A map, as RESP2 has it."""
    words = [word.decode(errors="replace") if isinstance(word, bytes) else str(word) for word in answer]
    return dict(zip(words[::2], words[1::2], strict=True))


async def _see_room(target: Node, octets: int) -> None:
    """What comes so is taken in even beyond ``maxmemory``, and then every write is refused. Raises NodeError, Full."""
    memory = parse_info(await target.text("INFO", "memory"))
    most, used = int(memory.get("maxmemory", 0)), int(memory.get("used_memory", 0))
    if most and used + octets > most and memory.get("maxmemory_policy") == "noeviction":
        raise Full(f"{target.address} has too little memory: {used} of {most} bytes are used, and the import needs about {octets}")
