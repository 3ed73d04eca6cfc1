"""Finds out whether agents or objects of 0.9 remain, so that `Isolation` can skip the plain names where none do.

Agents share objects through a cluster, linked regions or a tier. So an old one shows as a member, in a gateway's report, or in a tier's
list of clients.
"""

import asyncio
import math
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from agent.cache.objects.conditional_puts import JOIN_WAIT_S, POLL_S
from agent.cache.objects.core.origin import is_foreign_id
from agent.cache.objects.core.store import Namespace
from agent.cache.redis.interfaces import TierError
from agent.cluster.identity import OLD_GOSSIP_VERSION
from agent.runtime.log import Logger
from agent.runtime.task_set import TaskSet

if TYPE_CHECKING:
    from agent.cache.redis.tier import RedisTier
    from agent.cluster.node import ClusterNode

RETRY_S: Final = 10.0
CLIENTS_POLL_S: Final = 5.0


class OldRelease:
    """Each plain name is looked for in Redis once, in the background. Peers' memory cannot be searched."""

    def __init__(self, node: ClusterNode | None, tiers: Sequence[RedisTier], agent_id: str, kubernetes_namespace: str, log: Logger) -> None:
        self._node = node
        self._tiers = tiers
        self._agent_id = agent_id
        self._kubernetes_namespace = kubernetes_namespace
        self._log = log
        self._members_version = -1
        self._has_member = False
        self._plain_names_end: dict[str, float] = {}
        """By tier, once it has responded."""
        self._had_agent = False
        self._loop = asyncio.get_running_loop()
        self._first_replies_due = math.inf
        self._may_hold: dict[str, bool] = {}
        self._tasks = TaskSet()

    def start(self) -> None:
        self._first_replies_due = self._loop.time() + JOIN_WAIT_S
        if self._kubernetes_namespace:
            for tier in self._tiers:
                self._tasks.start(self._watch_clients(tier))

    def has_asked_tiers(self) -> bool:
        """Return whether every tier has responded, or has had the time to."""
        return len(self._plain_names_end) == len(self._tiers) or self._loop.time() >= self._first_replies_due

    def has_agent(self) -> bool:
        """Return whether an agent of 0.9 may use this Kubernetes namespace's objects."""
        is_in_other_region = self._node is not None and self._node.regions.has_old_agents
        is_at_tier = time.time() < max(self._plain_names_end.values(), default=0.0)
        has_agent = is_in_other_region or is_at_tier or self._has_old_member()
        self._had_agent |= has_agent
        return has_agent

    def _has_old_member(self) -> bool:
        """Return whether a live member runs 0.9, and may be in this Kubernetes namespace."""
        if self._node is not None and self._node.peers.version != self._members_version:
            self._members_version = self._node.peers.version
            old = (name for name, profile in self._node.peers.live.items() if profile.gossip == OLD_GOSSIP_VERSION)
            self._has_member = any(not is_foreign_id(name, self._agent_id, self._kubernetes_namespace) for name in old)
        return self._has_member

    async def _watch_clients(self, tier: RedisTier) -> None:
        while True:
            with suppress(TierError):
                end = await tier.plain_names_end(CLIENTS_POLL_S)
                has_client = end == math.inf
                had_client = self._plain_names_end.get(tier.name) == math.inf
                if has_client != had_client:
                    event = "agents of 0.9 use the tier" if has_client else "agents of 0.9 have left the tier"
                    self._log.info(event, tier=tier.name)
                self._plain_names_end[tier.name] = end
            is_settled = tier.name in self._plain_names_end or self.has_asked_tiers()
            await asyncio.sleep(CLIENTS_POLL_S if is_settled else POLL_S)

    def may_hold(self, plain: Namespace) -> bool:
        """Return False once a plain name is known to hold nothing."""
        if self._had_agent:
            return True
        if plain.name not in self._may_hold:
            self._may_hold[plain.name] = True
            self._tasks.start(self._search(plain))
        return self._may_hold[plain.name]

    async def _search(self, plain: Namespace) -> None:
        tiers = [tier for tier in self._tiers if tier.name in plain.policy.tiers]
        while tiers:
            with suppress(TierError):
                self._may_hold[plain.name] = any([await tier.has_records(plain.name) for tier in tiers])
                return
            await asyncio.sleep(RETRY_S)

    async def stop(self) -> None:
        await self._tasks.stop()
