"""Minimum replica counts during a rollout.

The old version must be able to take all traffic back at any time. The new version needs capacity for a step before its own load shows
it.
"""

from collections.abc import Callable, Iterable

from msgspec import Struct

from agent.coordinator.rollouts.model import Rollout
from agent.core.scaling.targets import whole


class ReplicaFloor(Struct, frozen=True):
    """Fewer replicas there must not be. least: None: than there are."""

    least: int | None
    why: str


def floors(rollouts: Iterable[Rollout], count: Callable[[str], int]) -> dict[str, ReplicaFloor]:
    """By service; count: the replicas that one has."""
    found: dict[str, ReplicaFloor] = {}
    for rollout in rollouts:
        service, to, share = rollout.service, rollout.plan.to, rollout.share
        coming = _coming(rollout)
        if coming:
            found.setdefault(
                to, ReplicaFloor(whole(count(service) * coming), f"up to {coming:.0%} of the requests to {service} will shift here")
            )
        if share:
            found[service] = ReplicaFloor(None, f"{to} has {share:.0%} of its requests, which may come back")
    return found


def _coming(rollout: Rollout) -> float:
    """The share that the new version is to be ready for: that of the next step. Once it has all, its own load says enough."""
    if rollout.phase == "paused":
        return rollout.share
    if rollout.phase != "running":
        return 0.0
    shares = rollout.plan.shares()
    return shares[min(rollout.step + 1, len(shares) - 1)] if rollout.share else shares[0]
