"""Carries out repairs: of slots that were left open, that nobody owns, or that nodes disagree on."""

import asyncio
from collections.abc import Callable
from typing import Final

from msgspec import Struct

from agent.core.rediscluster.repair import ASSIGN, BRING_HOME, CLOSE, FINISH, SETTLE, STUCK, Repair, repairs, slots_to_count
from agent.runtime.redis.manager.fleet import Fleet, NotReached
from agent.runtime.redis.manager.mover import Changed, Full, Mover, Unmovable
from agent.runtime.redis.manager.node import Node, NodeError, Refused

LOOK_S: Final = 0.05
"""Between looks at a cluster that is failing over: until the new primary is told, what was moved cannot be seen there."""
GOSSIP_S: Final = 2.0
"""How long nodes are given to agree by themselves before they are told."""
ROUNDS: Final = 8
REFUSALS_MAX: Final = 20
"""In a row, of a slot that is recovered: what is refused for so long (no permission, no memory) is not granted by waiting."""
HOME_BATCH: Final = 100

FAILURES: Final = (NodeError, Refused, Changed, Full, Unmovable, NotReached)


class Repaired(Struct, frozen=True):
    """A repair, and why it did not work; empty where it did."""

    repair: Repair
    error: str = ""


class Repairer:
    """`told` hears of each repair before it is begun."""

    def __init__(self, mover: Mover, told: Callable[[Repair], None] = lambda _: None) -> None:
        self.mover = mover
        self.fleet: Fleet = mover.fleet
        self.told = told

    async def run(self) -> list[Repaired]:
        """Look and repair until nothing is left that can be: what was done, and at the end what could not. Raises NotReached."""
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
        """What there is to repair, once nodes had time to agree by themselves. Raises NotReached."""
        for _ in range(int(GOSSIP_S / LOOK_S)):
            topology = await self.fleet.refresh()
            if not topology.disputed:
                break
            await asyncio.sleep(LOOK_S)
        return repairs(topology, await self.fleet.counts(slots_to_count(topology)))

    async def recover(self, slot: int, target: str, patience_s: float) -> str:
        """After something went wrong with a slot on its way: finish it as soon as the cluster allows. Empty when the slot is closed and
        with the target or who took over from it; else why not."""
        loop = asyncio.get_running_loop()
        ends = loop.time() + patience_s
        why = ""
        refused = 0
        while loop.time() < ends and refused < REFUSALS_MAX:
            try:
                topology = await self.fleet.refresh()
                found = [one for one in repairs(topology, await self.fleet.counts([slot])) if one.slot == slot]
                if not found:
                    heir = topology.successor(target)
                    owner = topology.owners[slot]
                    return "" if heir is not None and owner == heir.id else why or f"it stays with {topology.name(owner)}"
                for repair in found:
                    why = repair.why
                    await self.apply(repair)
                    target = repair.other if repair.kind == FINISH else target
            except FAILURES as error:
                why = str(error)
                refused = refused + 1 if isinstance(error, Refused | Full) else 0
            await asyncio.sleep(LOOK_S)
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
        """Do it. Raises NodeError, Refused, Changed, Full, Unmovable."""
        if repair.kind == FINISH:
            await self.mover.move(repair.slot, repair.node, repair.other)
        elif repair.kind == CLOSE:
            await self.fleet.node(repair.node).ask("CLUSTER", "SETSLOT", repair.slot, "STABLE")
        elif repair.kind == SETTLE:
            await self.fleet.node(repair.node).ask("CLUSTER", "SETSLOT", repair.slot, "NODE", repair.other)
        elif repair.kind == ASSIGN:
            await self._assign(repair)
        elif repair.kind == BRING_HOME:
            await self._bring_home(repair)

    async def _assign(self, repair: Repair) -> None:
        """The node claims the slot with an epoch above all others', and the rest are told at once."""
        node = self.fleet.node(repair.node)
        # Not ADDSLOTS: that is refused where the node names an owner, even one that says itself that it is none.
        await node.ask("CLUSTER", "SETSLOT", repair.slot, "NODE", repair.node)
        await node.ask("CLUSTER", "BUMPEPOCH")
        others = [member.id for member in self.fleet.topology.serving() if member.id != repair.node]
        await self.fleet.each(others, lambda _, other: other.ask("CLUSTER", "SETSLOT", repair.slot, "NODE", repair.node))

    async def _bring_home(self, repair: Repair) -> None:
        """Keys that a node holds of a slot that another owns. The owner's copies win: it is there that they are written."""
        node, home = self.fleet.node(repair.node), self.fleet.node(repair.other)
        await node.ask("CLUSTER", "SETSLOT", repair.slot, "IMPORTING", repair.other)  # without a mark it would only redirect
        while keys := await node.ask("CLUSTER", "GETKEYSINSLOT", repair.slot, HOME_BATCH):
            for key in keys:
                await self._send_home(node, home, key)
        await node.ask("CLUSTER", "SETSLOT", repair.slot, "STABLE")

    async def _send_home(self, node: Node, home: Node, key: bytes) -> None:
        try:
            await self.mover.migrate(node, home, [key], 0, replace=False)
        except Refused as error:
            if "BUSYKEY" not in error.text:
                raise
            await node.ask_many([("ASKING",), ("DEL", key)])
