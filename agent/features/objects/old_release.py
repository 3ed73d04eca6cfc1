"""Finds out whether agents or objects of 0.9 remain, so that `Isolation` can skip the plain names where none do."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from agent.cache.objects.core.origin import is_foreign_id
from agent.cache.objects.core.store import Namespace
from agent.cache.redis.interfaces import TierError
from agent.runtime.task_set import TaskSet

if TYPE_CHECKING:
    from agent.cache.redis.tier import RedisTier
    from agent.cluster.node import ClusterNode

OLD_GOSSIP_VERSION: Final = "1"
RETRY_S: Final = 10.0


class OldRelease:
    """Each plain name is looked for in Redis once, in the background. Peers' memory cannot be searched."""

    def __init__(self, node: ClusterNode | None, tiers: Sequence[RedisTier], agent_id: str, kubernetes_namespace: str) -> None:
        self._node = node
        self._tiers = tiers
        self._agent_id = agent_id
        self._kubernetes_namespace = kubernetes_namespace
        self._members_version = -1
        self._has_member = False
        self._had_member = False
        self._may_hold: dict[str, bool] = {}
        self._tasks = TaskSet()

    def has_member(self) -> bool:
        """Return whether a live member runs 0.9, and may be in this Kubernetes namespace."""
        if self._node is not None and self._node.peers.version != self._members_version:
            self._members_version = self._node.peers.version
            old = (name for name, profile in self._node.peers.live.items() if profile.gossip == OLD_GOSSIP_VERSION)
            self._has_member = any(not is_foreign_id(name, self._agent_id, self._kubernetes_namespace) for name in old)
            self._had_member |= self._has_member
        return self._has_member

    def may_hold(self, plain: Namespace) -> bool:
        """Return False once a plain name is known to hold nothing."""
        if self._had_member:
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
