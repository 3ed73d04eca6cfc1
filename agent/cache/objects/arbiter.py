"""Refuses a conditional put if the agents that can write its key have no common place to decide it."""

import asyncio
from collections.abc import Callable
from typing import Final

from agent.cache.objects.core.affinity import named_regions
from agent.cache.objects.core.policy import LOCAL
from agent.cache.objects.interfaces import L3, Refused

NO_PEERS: Final = "the cluster's agents have no common place to decide a conditional put: configure tiers.l2 or cluster.peers"
NO_L3: Final = (
    "the linked regions have no common place to decide a conditional put: "
    "give the object the affinity `local` or this region's name, or store it in a shared tiers.l3"
)
JOIN_POLL_S: Final = 0.05
JOIN_POLLS_MAX: Final = 40


class Arbiter:
    """Without a cluster, the agent knows of no other writer."""

    def __init__(self, region: str) -> None:
        self._region = region
        self.has_members: Callable[[], bool] = lambda: False
        """Returns whether the cluster has another member that did not leave."""
        self.has_joined: Callable[[], bool] = lambda: True
        """Returns whether the agent has had the chance to learn of other members and regions."""
        self.has_regions: Callable[[], bool] = lambda: False
        """Returns whether objects are coherent with a linked region."""

    async def wait_for_join(self, places: list[str]) -> None:
        """An agent that has just started would take itself for the only writer. With an L3, that does not matter."""
        for _ in range(JOIN_POLLS_MAX):
            if L3 in places or self.has_joined():
                return
            await asyncio.sleep(JOIN_POLL_S)

    def require_one_place(self, places: list[str], affinity: str) -> None:
        """`places` names the namespace's tiers and peers. Raises Refused."""
        if not places and self.has_members():
            raise Refused("tier_unavailable", NO_PEERS)
        is_decided_here = affinity == LOCAL or named_regions(affinity) == [self._region]
        if L3 not in places and not is_decided_here and self.has_regions():
            raise Refused("tier_unavailable", NO_L3)
