"""What the coordinator tells an agent about its pod, whose other containers the agent cannot see."""

from typing import Final

from msgspec import Struct

COMMAND: Final = "pod_usage"
"""The coordinator's command. Its argument `usage` is a `PodUsage` as JSON."""


class PodUsage(Struct, frozen=True, kw_only=True):
    values: dict[str, float] = {}
    """`memory` of the first container and `memory:NAME` of the others in bytes, each with its `_limit`. `cpu` is a share of capacity."""
    restarts: int = 0
    """Of all the application's containers together."""
    single_container: bool = False
    """The agent's container is the whole pod, so the agent reads its own cgroup, which is more exact."""
    problem: str = ""
    """Why there are no values."""
