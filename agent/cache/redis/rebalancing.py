"""Keeps one tier's Redis Cluster balanced: inspects it, proposes moves, and makes them if the configuration allows."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.cache.redis.cluster.finding import Finding, Thresholds
from agent.cache.redis.cluster.load import Measures
from agent.cache.redis.cluster.plan import Rules, SlotMovePlan
from agent.cache.redis.cluster.report import blocking
from agent.cache.redis.config import TierConfig
from agent.cache.redis.connect import credentials, tls_context
from agent.cache.redis.interfaces import TierError
from agent.cache.redis.manager import inspection
from agent.cache.redis.manager.fleet import Fleet, Unreachable
from agent.cache.redis.manager.gather import SamplingOptions
from agent.cache.redis.manager.manager_lock import ClusterBusy, client_name, ensure_exclusive
from agent.cache.redis.manager.mover import Mover, node_timeout
from agent.cache.redis.manager.node import ConnectionOptions, NodeError, ReplyError
from agent.cache.redis.manager.rebalance import Rebalance
from agent.cache.redis.manager.repairer import Repairer
from agent.cache.redis.manager.throttle import RateLimits, Throttle

RULES: Final = Rules(slots_max=1024, bytes_max=1024 * 1024 * 1024, measures=Measures(ops=0.0))
"""For one interval. Redis has no rates by slot, and moving slots for an estimate of them would never settle."""
PACE: Final = RateLimits(keys_per_s=10_000, bytes_per_s=50 * 1024 * 1024)
COMMAND_TIMEOUT_S: Final = 2.0


class RedisBalance(Struct, frozen=True):
    """One tier's last inspection. `imbalance` is the largest deviation of a primary from its fair share."""

    checked_at: float = 0.0
    imbalance: float = 0.0
    proposed_slots: int = 0
    moved_slots: int = 0
    """Since this coordinator started."""
    findings: tuple[Finding, ...] = ()
    error: str = ""


class Rebalancer:
    def __init__(self, config: TierConfig, *, applies: bool) -> None:
        self.status = RedisBalance()
        self._config = config
        self._applies = applies
        self._open_slots: set[int] = set()

    async def step(self, before_moving: Callable[[SlotMovePlan], Awaitable[object]]) -> None:
        """Inspect once. Failures end up in `status`. Nothing moves if `before_moving` raises."""
        try:
            fleet = Fleet(self._config.nodes, await asyncio.to_thread(self._access))
            try:
                await self._balance(fleet, before_moving)
            finally:
                await fleet.close()
        except (TierError, Unreachable, NodeError, ReplyError, ClusterBusy, ValueError) as error:
            self.status = replace(self.status, checked_at=time.time(), error=str(error))

    def _access(self) -> ConnectionOptions:
        """Reads the credentials' files. Only a manager that may move slots names itself, which keeps other managers out."""
        config = self._config
        server_name = config.tls.server_name if config.tls is not None else ""
        own_name = client_name() if self._applies else ""
        return ConnectionOptions(*credentials(config), tls_context(config), server_name, COMMAND_TIMEOUT_S, own_name)

    async def _balance(self, fleet: Fleet, before_moving: Callable[[SlotMovePlan], Awaitable[object]]) -> None:
        seen = await inspection.inspect_cluster(fleet, SamplingOptions(), Thresholds())
        plan = inspection.plan_rebalance(seen, RULES, capacity={})
        self.status = RedisBalance(time.time(), plan.imbalance_before, len(plan.moves), self.status.moved_slots, tuple(seen.findings))
        open_slots = {migration.slot for _, migration in fleet.topology.open()}
        is_abandoned = bool(open_slots & self._open_slots)  # by an earlier leader; another tool would have finished it by now
        self._open_slots = open_slots
        if not self._applies or not (plan.moves or is_abandoned):
            return
        await ensure_exclusive(fleet)
        mover = Mover(fleet, Throttle(PACE, time.monotonic, asyncio.sleep), await node_timeout(fleet))
        if is_abandoned:
            await Repairer(mover).run()
            return
        if blockers := blocking(seen.findings):
            raise ClusterBusy(f"{blockers[0].where}: {blockers[0].found}")
        await before_moving(plan)
        outcome = await Rebalance(fleet, mover).run(plan.moves)
        owners = fleet.topology.owners
        moved = sum(owners[move.slot] != move.source for move in plan.moves)
        self.status = replace(self.status, moved_slots=self.status.moved_slots + moved, error=outcome.stopped)
