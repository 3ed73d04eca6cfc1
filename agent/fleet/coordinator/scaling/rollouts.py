"""Minimum replica counts during a rollout.

The old version must be able to take all traffic back at any time. The new version needs capacity for a step before its own load shows
it.
"""

from collections.abc import Callable, Iterable

from msgspec import Struct

from agent.fleet.coordinator.rollouts.model import Rollout
from agent.fleet.coordinator.scaling.core.targets import round_up


class ReplicaFloor(Struct, frozen=True):
    """A minimum replica count and its reason. A `least` of None means the current count."""

    least: int | None
    why: str


def floors(rollouts: Iterable[Rollout], count: Callable[[str], int]) -> dict[str, ReplicaFloor]:
    """Return the floor of each affected service. `count` gives a service's current replicas."""
    found: dict[str, ReplicaFloor] = {}
    for rollout in rollouts:
        service, to, share = rollout.service, rollout.plan.to, rollout.share
        next_share = _next_share(rollout)
        if next_share:
            found.setdefault(
                to,
                ReplicaFloor(round_up(count(service) * next_share), f"up to {next_share:.0%} of the requests to {service} will shift here"),
            )
        if share:
            found[service] = ReplicaFloor(None, f"{to} has {share:.0%} of its requests, which may come back")
    return found


def _next_share(rollout: Rollout) -> float:
    """Return the share that the new version must be ready for: the next step's. After the rollout, its own load decides."""
    if rollout.phase == "paused":
        return rollout.share
    if rollout.phase != "running":
        return 0.0
    shares = rollout.plan.shares()
    return shares[min(rollout.step + 1, len(shares) - 1)] if rollout.share else shares[0]
