"""Executes a plan on a live cluster, atomically where Redis supports it. It survives failovers, and can be killed at any time."""

import time
from collections.abc import Callable, Sequence
from typing import Final

from msgspec import Struct

from agent.cache.redis.cluster.plan import Move
from agent.cache.redis.manager.atomic_migration import AtomicMigrator
from agent.cache.redis.manager.fleet import Fleet, Unreachable
from agent.cache.redis.manager.manager_lock import ClusterBusy, ensure_exclusive
from agent.cache.redis.manager.mover import MigrationStats, Mover, TargetFull, TopologyChanged, Unmovable
from agent.cache.redis.manager.node import NodeError, ReplyError
from agent.cache.redis.manager.repairer import Repairer

FAILOVER_TIMEOUT_S: Final = 60.0
"""How long to wait for a failover. By default, Redis takes 15 s to mark a node as failed."""
LOCK_CHECK_INTERVAL_S: Final = 1.0
REFRESH_INTERVAL_S: Final = 10.0
"""The interval between topology refreshes, which detect other nodes failing over or returning."""


class Skipped(Struct, frozen=True):
    """A slot that did not move, and why."""

    slot: int
    why: str


class Outcome(Struct, frozen=True):
    """`stopped` is the reason for ending early, or empty if the plan was completed."""

    figures: MigrationStats
    skipped: tuple[Skipped, ...]
    stopped: str
    seconds: float
    paused_s: float


class Rebalance:
    """Calls `told` with the number of finished moves after each one, and `trouble` with the reason for each wait."""

    def __init__(
        self,
        fleet: Fleet,
        mover: Mover,
        told: Callable[[int, Move], None] = lambda *_: None,
        trouble: Callable[[str], None] = lambda _: None,
        patience_s: float = FAILOVER_TIMEOUT_S,
    ) -> None:
        self.fleet = fleet
        self.mover = mover
        self.repairer = Repairer(mover)
        self.taker = AtomicMigrator(mover, trouble, patience_s)
        self.told = told
        self.trouble = trouble
        self.patience_s = patience_s
        self._stop = False
        self._lock_checked_at = 0.0
        self._refreshed_at = time.monotonic()
        self._successors: dict[str, str] = {}  # the replicas that replaced failed targets

    @property
    def stopping(self) -> bool:
        """Whether `stop` was called."""
        return self._stop

    def stop(self) -> None:
        """Stop after the migration in flight."""
        self._stop = True

    async def run(self, moves: Sequence[Move]) -> Outcome:
        """Cluster errors are reported in the outcome. Cancellation can leave one slot open for `Repairer`, while `stop` leaves none."""
        began = time.monotonic()
        skipped: list[Skipped] = []
        stopped = ""
        left = list(moves)
        while left:
            if self._stop:
                stopped = f"stopped after {len(moves) - len(left)} of {len(moves)} slots; the rest were not moved"
                break
            try:
                await self._check_lock()
                batch = await self._next_batch(left)
                why = await (self._move_batch(batch) if batch else self._move_slot(left[0]))
            except (ClusterBusy, TargetFull, NodeError, Unreachable) as error:
                stopped = str(error)
                break
            for move in batch or left[:1]:
                left.remove(move)
                if why:
                    skipped.append(Skipped(move.slot, why))
                self.told(len(moves) - len(left), move)
        unsettled = await self._settle()
        return Outcome(self.mover.figures, tuple(skipped), stopped or unsettled, time.monotonic() - began, self.mover.throttle.paused_s)

    async def _check_lock(self) -> None:
        if time.monotonic() - self._lock_checked_at >= LOCK_CHECK_INTERVAL_S:
            if time.monotonic() - self._refreshed_at >= REFRESH_INTERVAL_S:
                await self.fleet.refresh()
                self._refreshed_at = time.monotonic()
            await ensure_exclusive(self.fleet)
            self._lock_checked_at = time.monotonic()

    def _skip_reason(self, move: Move) -> str | None:
        """Why the move is skipped: empty if it is already done, and None if it should proceed."""
        topology = self.fleet.topology
        serving = {member.id for member in topology.serving()}
        owner, target = topology.owners[move.slot], self._target(move)
        if owner == target:
            return ""
        if target not in serving or owner not in serving or (owner != move.source and move.source in serving):
            return "its nodes changed since the plan was made"
        return None

    def _target(self, move: Move) -> str:
        return self._successors.get(move.target, move.target)

    async def _next_batch(self, left: Sequence[Move]) -> list[Move]:
        """The next moves that can be migrated atomically together, if any. Raises NodeError."""
        owners, target = self.fleet.topology.owners, self._target(left[0])
        owner = owners[left[0].slot]
        if self._skip_reason(left[0]) is not None or not await self.taker.can(owner):
            return []
        same = (move for move in left if owners[move.slot] == owner and self._target(move) == target and self._skip_reason(move) is None)
        return self.taker.at_once(same)

    async def _move_batch(self, moves: Sequence[Move]) -> str:
        """Return why the slots were skipped, or an empty string. Raises TargetFull, and NodeError after the timeout."""
        target = self._target(moves[0])
        try:
            why = await self.taker.take(moves, target)
        except Unmovable as error:
            return str(error)
        if why:
            raise NodeError("cluster", f"{len(moves)} slots were not moved: {why}")
        self._successors[moves[0].target] = self.fleet.topology.owners[moves[0].slot]
        return ""

    async def _move_slot(self, move: Move) -> str:
        """Return why the slot was skipped, or an empty string. Raises TargetFull, Unreachable, and NodeError after the timeout."""
        why = self._skip_reason(move)
        if why is not None:
            return why
        owner, target = self.fleet.topology.owners[move.slot], self._target(move)
        try:
            await self.mover.move(move.slot, owner, target)
            return ""
        except Unmovable as error:
            return str(error)
        except TargetFull as error:
            raise TargetFull(f"{error}; {await self._roll_back(move.slot, owner, target)}") from error
        except (NodeError, ReplyError, TopologyChanged) as error:
            self.trouble(f"slot {move.slot}: {error}; waiting to retry")
            why = await self.repairer.recover(move.slot, target, self.patience_s)
            self.mover.figures.recovered += 1
            now = self.fleet.topology.owners[move.slot]
            if not why and now != target:
                self._successors[move.target] = now
            if why.startswith("aborted"):
                raise NodeError("cluster", f"slot {move.slot}: {error}; {why}") from error
            return why

    async def _roll_back(self, slot: int, owner: str, target: str) -> str:
        """Roll back if the full target has no key of the slot. This is safe only because clients cannot create one there."""
        try:
            if (await self.fleet.counts([slot]))[slot].get(target) == 0:
                for id_ in (owner, target):
                    await self.fleet.node(id_).ask("CLUSTER", "SETSLOT", slot, "STABLE")
                return f"slot {slot} was not moved"
        except (NodeError, ReplyError) as error:
            return f"slot {slot} is left open: {error}"
        return f"slot {slot} is left open, partly migrated: free memory, then run `pilotfish redis check --fix`"

    async def _settle(self) -> str:
        """Send the new slot map to nodes that lack it. Returns an error message, or an empty string."""
        try:
            needed = await self.repairer.needed()
            for repair in needed:
                if repair.kind == "settle":
                    await self.repairer.apply(repair)
        except (NodeError, ReplyError, Unreachable) as error:
            return str(error)
        return ""
