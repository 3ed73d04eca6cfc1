"""Rebalances the tiers' Redis Clusters on the leading coordinator, and serves their status."""

import asyncio
from functools import partial

import msgspec
from aiohttp import web

from agent.cache.redis.cluster.plan import SlotMovePlan
from agent.cache.redis.config import TierRebalance, TiersConfig
from agent.cache.redis.rebalancing import Rebalancer, RedisBalance
from agent.fleet.coordinator.part import Context, Part
from agent.fleet.coordinator.store.interfaces import Term
from agent.runtime.routes import Route


class RedisStatus(msgspec.Struct):
    """By tier. Empty without `tiers.rebalance`."""

    tiers: dict[str, RedisBalance]


class RedisPart(Part):
    name = "redis"

    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._rebalancers: dict[str, Rebalancer] = {}
        self._interval_s = 0.0
        self._attached = asyncio.Event()

    def attach(self, tiers: TiersConfig, rebalance: TierRebalance) -> None:
        for name, config in (("l2", tiers.l2), ("l3", tiers.l3)):
            if config is not None and config.mode == "cluster":
                self._rebalancers[name] = Rebalancer(config, applies=rebalance.apply)
        self._interval_s = rebalance.interval
        self._attached.set()

    async def lead(self, term: Term) -> None:
        # A former leader that is still moving slots keeps the new one out by its connections' names.
        await self._attached.wait()
        while True:
            for name, rebalancer in self._rebalancers.items():
                earlier_error = rebalancer.status.error
                await rebalancer.step(partial(self._record, term, name))
                if rebalancer.status.error not in ("", earlier_error):
                    self.context.log.warning("tier cannot be rebalanced", tier=name, why=rebalancer.status.error)
            await asyncio.sleep(self._interval_s)

    async def _record(self, term: Term, tier: str, plan: SlotMovePlan) -> None:
        before = {"imbalance": round(plan.imbalance_before, 3)}
        after = {"imbalance": round(plan.imbalance_after, 3), "slots": len(plan.moves), "keys": plan.keys}
        await self.context.audit.record("coordinator", "redis.rebalance", tier, before, after, "; ".join(plan.reasons), term)

    @Route("GET", "/v1/redis", "viewer", "Redis Clusters: imbalance, findings and slot moves", RedisStatus)
    async def _show(self, request: web.Request) -> web.StreamResponse:
        status = RedisStatus({name: rebalancer.status for name, rebalancer in self._rebalancers.items()})
        return web.json_response(msgspec.to_builtins(status))
