"""Repairs open, unowned and disputed slots."""

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec import Struct

from agent.cache.redis.cluster.repair import ASSIGN, BRING_HOME, CLOSE, FINISH, SETTLE, STUCK, Repair, repairs, slots_to_count
from agent.cache.redis.cluster.sample import parse_info, supports_atomic_migration, version_of
from agent.cache.redis.cluster.topology import IMPORTING
from agent.cache.redis.manager.fleet import Fleet, Unreachable
from agent.cache.redis.manager.mover import Mover, TargetFull, TopologyChanged, Unmovable
from agent.cache.redis.manager.node import Node, NodeError, ReplyError

POLL_S: Final = 0.05
"""The polling interval during a failover. Moved keys read as missing until the new primary is updated."""
GOSSIP_S: Final = 2.0
"""How long gossip may take to converge before the manager intervenes."""
ROUNDS: Final = 8
REFUSALS_MAX: Final = 20
"""Consecutive error replies after which the error counts as permanent, such as a missing permission or a full node."""
HOME_BATCH: Final = 100

FAILURES: Final = (NodeError, ReplyError, TopologyChanged, TargetFull, Unmovable, Unreachable)


class Repaired(Struct, frozen=True):
    """An attempted repair. `error` is empty on success."""

    repair: Repair
    error: str = ""


class Repairer:
    """Calls `told` before each repair."""

    def __init__(self, mover: Mover, told: Callable[[Repair], None] = lambda _: None) -> None:
        self.mover = mover
        self.fleet: Fleet = mover.fleet
        self.told = told

    async def run(self) -> list[Repaired]:
        """Repair until no progress is possible. Returns the successes, then the failures. Raises as `needed` does."""
        done: list[Repaired] = []
        for _ in range(ROUNDS):
            found = await self.needed()
            if not found:
                return done
            before = len(done)
            errors: list[Repaired] = []
            for repair in found:
                error = await self._try(repair)
                (errors if error else done).append(Repaired(repair, error))
            if len(done) == before:
                return done + errors
        return done + [Repaired(repair, "the problem persists after the repair") for repair in await self.needed()]

    async def needed(self) -> list[Repair]:
        """The repairs still needed after waiting for gossip. Raises Unreachable, or NodeError or ReplyError if keys cannot be counted."""
        for _ in range(int(GOSSIP_S / POLL_S)):
            topology = await self.fleet.refresh()
            if not topology.disputed:
                break
            await asyncio.sleep(POLL_S)
        return repairs(topology, await self._counts(slots_to_count(topology)))

    async def _counts(self, slots: list[int]) -> dict[int, dict[str, int]]:
        """Like `Fleet.counts`, but includes the keys that Redis 8.4+ hides in slots that it neither owns nor imports.

        A replica promoted during an import has such keys, and closing the slot as empty would lose them.
        """
        topology = self.fleet.topology
        counts = await self.fleet.counts(slots)
        marks = topology.open()
        without_importer = {mark.slot for _, mark in marks} - {mark.slot for _, mark in marks if mark.state == IMPORTING}
        suspects = [slot for slot in slots if slot in without_importer or not topology.owners[slot]]
        for member in topology.serving():
            node, view = self.fleet.node(member.id), topology.views[member.id]
            hidden = [slot for slot in suspects if view.owner(slot) != member.id and all(mark.slot != slot for mark in view.open)]
            if hidden and supports_atomic_migration(version_of(parse_info(await node.text("INFO", "server")))):
                for slot in hidden:
                    counts[slot][member.id] = await _count_hidden_keys(node, slot, topology.owners[slot] or member.id)
        return counts

    async def recover(self, slot: int, target: str, patience_s: float) -> str:
        """Finish an interrupted migration. Returns an error message, or an empty string once the target or its successor owns the slot."""
        loop = asyncio.get_running_loop()
        deadline = loop.time() + patience_s
        why = ""
        refused = 0
        while loop.time() < deadline and refused < REFUSALS_MAX:
            try:
                topology = await self.fleet.refresh()
                found = [one for one in repairs(topology, await self._counts([slot])) if one.slot == slot]
                if not found:
                    successor = topology.successor(target)
                    owner = topology.owners[slot]
                    return "" if successor is not None and owner == successor.id else why or f"it stays with {topology.name(owner)}"
                for repair in found:
                    why = repair.why
                    await self.apply(repair)
                    target = repair.other if repair.kind == FINISH else target
            except FAILURES as error:
                why = str(error)
                refused = refused + 1 if isinstance(error, ReplyError | TargetFull) else 0
            await asyncio.sleep(POLL_S)
        return f"aborted: {why}"

    async def _try(self, repair: Repair) -> str:
        if repair.kind == STUCK:
            return repair.why
        self.told(repair)
        try:
            await self.apply(repair)
        except FAILURES as error:
            return str(error)
        return ""

    async def apply(self, repair: Repair) -> None:
        """Raises NodeError, ReplyError, TopologyChanged, TargetFull, Unmovable."""
        if repair.kind == FINISH:
            await self.mover.move(repair.slot, repair.node, repair.other)
        elif repair.kind == CLOSE:
            await self.fleet.node(repair.node).ask("CLUSTER", "SETSLOT", repair.slot, "STABLE")
        elif repair.kind == SETTLE:
            await self.fleet.node(repair.node).ask("CLUSTER", "SETSLOT", repair.slot, "NODE", repair.other)
        elif repair.kind == ASSIGN:
            await self._assign(repair)
        elif repair.kind == BRING_HOME:
            await self._return_stray_keys(repair)

    async def _assign(self, repair: Repair) -> None:
        """Make the node claim the slot with the highest epoch, and notify the others."""
        node = self.fleet.node(repair.node)
        # ADDSLOTS would fail if the node still lists a former owner.
        await node.ask("CLUSTER", "SETSLOT", repair.slot, "NODE", repair.node)
        await node.ask("CLUSTER", "BUMPEPOCH")
        others = [member.id for member in self.fleet.topology.serving() if member.id != repair.node]
        await self.fleet.each(others, lambda _, other: other.ask("CLUSTER", "SETSLOT", repair.slot, "NODE", repair.node))

    async def _return_stray_keys(self, repair: Repair) -> None:
        """Move stray keys to the slot's owner. The owner's copies win, because clients write to them."""
        node, owner = self.fleet.node(repair.node), self.fleet.node(repair.other)
        await node.ask("CLUSTER", "SETSLOT", repair.slot, "IMPORTING", repair.other)  # otherwise it would only redirect
        while keys := await node.ask("CLUSTER", "GETKEYSINSLOT", repair.slot, HOME_BATCH):
            for key in keys:
                await self._return_key(node, owner, key)
        await node.ask("CLUSTER", "SETSLOT", repair.slot, "STABLE")

    async def _return_key(self, node: Node, owner: Node, key: bytes) -> None:
        try:
            await self.mover.migrate(node, owner, [key], 0, replace=False)
        except ReplyError as error:
            if "BUSYKEY" not in error.text:
                raise
            await node.ask_many([("ASKING",), ("DEL", key)])


async def _count_hidden_keys(node: Node, slot: int, source: str) -> int:
    """The slot is marked as importing only within one pipeline. Raises NodeError, ReplyError."""
    mark = ("CLUSTER", "SETSLOT", slot)
    replies = await node.ask_many([(*mark, "IMPORTING", source), ("CLUSTER", "COUNTKEYSINSLOT", slot), (*mark, "STABLE")])
    for reply in replies:
        if isinstance(reply, ReplyError):
            raise reply
    return int(replies[1])
