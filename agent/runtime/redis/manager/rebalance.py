"""Carries a plan out while the cluster is used: slot by slot, or many at once where Redis can; through failovers, and so that it can be
stopped or killed at any moment."""

import time
from collections.abc import Callable, Sequence
from typing import Final

from msgspec import Struct

from agent.core.rediscluster.plan import Move
from agent.runtime.redis.manager.fleet import Fleet, NotReached
from agent.runtime.redis.manager.mover import Changed, Figures, Full, Mover, Unmovable
from agent.runtime.redis.manager.node import NodeError, Refused
from agent.runtime.redis.manager.repairer import Repairer
from agent.runtime.redis.manager.sole import Held, see_that_alone
from agent.runtime.redis.manager.taker import Taker

PATIENCE_S: Final = 60.0
"""For a failover in the middle: Redis's own default lets 15 s pass before a node is called failed."""
ALONE_EVERY_S: Final = 1.0
LOOK_EVERY_S: Final = 10.0
"""At the whole cluster: somebody else may fail over or come back while slots move."""


class Skipped(Struct, frozen=True):
    """A slot that did not move, and why."""

    slot: int
    why: str


class Outcome(Struct, frozen=True):
    """`stopped`: why it ended before the plan's end; empty where it did not. `seconds`: that it took."""

    figures: Figures
    skipped: tuple[Skipped, ...]
    stopped: str
    seconds: float
    paused_s: float


class Rebalance:
    """`told` hears of each slot when it is done: how many of the plan's are, and the move; `trouble` of what is waited for."""

    def __init__(
        self,
        fleet: Fleet,
        mover: Mover,
        told: Callable[[int, Move], None] = lambda *_: None,
        trouble: Callable[[str], None] = lambda _: None,
        patience_s: float = PATIENCE_S,
    ) -> None:
        self.fleet = fleet
        self.mover = mover
        self.repairer = Repairer(mover)
        self.taker = Taker(mover, trouble, patience_s)
        self.told = told
        self.trouble = trouble
        self.patience_s = patience_s
        self._stop = False
        self._alone_at = 0.0
        self._looked_at = time.monotonic()
        self._heirs: dict[str, str] = {}  # who took over from a target

    @property
    def stopping(self) -> bool:
        """Whether it was told to end."""
        return self._stop

    def stop(self) -> None:
        """End after what is on its way."""
        self._stop = True

    async def run(self, moves: Sequence[Move]) -> Outcome:
        """Raises nothing of the cluster's: what went wrong stands in the outcome. Cancelled, it leaves at most one slot open, which any
        manager finishes; stopped, none."""
        began = time.monotonic()
        skipped: list[Skipped] = []
        stopped = ""
        left = list(moves)
        while left:
            if self._stop:
                stopped = f"stopped after {len(moves) - len(left)} of {len(moves)} slots; the rest were not moved"
                break
            try:
                await self._alone()
                together = await self._together(left)
                why = await (self._many(together) if together else self._one(left[0]))
            except (Held, Full, NodeError, NotReached) as error:
                stopped = str(error)
                break
            for move in together or left[:1]:
                left.remove(move)
                if why:
                    skipped.append(Skipped(move.slot, why))
                self.told(len(moves) - len(left), move)
        unsettled = await self._settle()
        return Outcome(self.mover.figures, tuple(skipped), stopped or unsettled, time.monotonic() - began, self.mover.throttle.paused_s)

    async def _alone(self) -> None:
        if time.monotonic() - self._alone_at >= ALONE_EVERY_S:
            if time.monotonic() - self._looked_at >= LOOK_EVERY_S:
                await self.fleet.refresh()
                self._looked_at = time.monotonic()
            await see_that_alone(self.fleet)
            self._alone_at = time.monotonic()

    def _why_not(self, move: Move) -> str | None:
        """None where it is to move, empty where it has."""
        topology = self.fleet.topology
        serving = {member.id for member in topology.serving()}
        owner, target = topology.owners[move.slot], self._target(move)
        if owner == target:
            return ""
        if target not in serving or owner not in serving or (owner != move.source and move.source in serving):
            return "its nodes changed since the plan was made"
        return None

    def _target(self, move: Move) -> str:
        return self._heirs.get(move.target, move.target)

    async def _together(self, left: Sequence[Move]) -> list[Move]:
        """The next slot and others that go the same way with it; none where it goes alone. Raises NodeError."""
        owners, target = self.fleet.topology.owners, self._target(left[0])
        owner = owners[left[0].slot]
        if self._why_not(left[0]) is not None or not await self.taker.can(owner):
            return []
        same = (move for move in left if owners[move.slot] == owner and self._target(move) == target and self._why_not(move) is None)
        return self.taker.at_once(same)

    async def _many(self, moves: Sequence[Move]) -> str:
        """Empty when the slots are where they should be, else why not. Raises Full, and NodeError when patience is at its end."""
        target = self._target(moves[0])
        try:
            why = await self.taker.take(moves, target)
        except Unmovable as error:
            return str(error)
        if why:
            raise NodeError("cluster", f"{len(moves)} slots were not moved: {why}")
        self._heirs[moves[0].target] = self.fleet.topology.owners[moves[0].slot]
        return ""

    async def _one(self, move: Move) -> str:
        """Empty when the slot is where it should be, else why not. Raises Full, NotReached, and NodeError when patience is at its end."""
        why = self._why_not(move)
        if why is not None:
            return why
        owner, target = self.fleet.topology.owners[move.slot], self._target(move)
        try:
            await self.mover.move(move.slot, owner, target)
            return ""
        except Unmovable as error:
            return str(error)
        except Full as error:
            raise Full(f"{error}; {await self._leave(move.slot, owner, target)}") from error
        except (NodeError, Refused, Changed) as error:
            self.trouble(f"slot {move.slot}: {error}; waiting to retry")
            why = await self.repairer.recover(move.slot, target, self.patience_s)
            self.mover.figures.recovered += 1
            now = self.fleet.topology.owners[move.slot]
            if not why and now != target:
                self._heirs[move.target] = now
            if why.startswith("aborted"):
                raise NodeError("cluster", f"slot {move.slot}: {error}; {why}") from error
            return why

    async def _leave(self, slot: int, owner: str, target: str) -> str:
        """A target that is full took no key of the slot, and nobody could make one there: then, and only then, going back is safe."""
        try:
            if (await self.fleet.counts([slot]))[slot].get(target) == 0:
                for id_ in (owner, target):
                    await self.fleet.node(id_).ask("CLUSTER", "SETSLOT", slot, "STABLE")
                return f"slot {slot} was not moved"
        except (NodeError, Refused) as error:
            return f"slot {slot} is left open: {error}"
        return f"slot {slot} is left open, partly migrated: free memory, then run `pilotfish redis check --fix`"

    async def _settle(self) -> str:
        """Every node knows the new map. Empty, or what is left."""
        try:
            needed = await self.repairer.needed()
            for repair in needed:
                if repair.kind == "settle":
                    await self.repairer.apply(repair)
        except (NodeError, Refused, NotReached) as error:
            return str(error)
        return ""
