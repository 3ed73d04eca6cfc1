"""Bounds the memory that all large request bodies of the process take together, on every listener."""

from functools import cache
from typing import Final

from agent.runtime.cgroup import Cgroup

MIB: Final = 1024 * 1024
BYTES_MIN: Final = 32 * MIB
BYTES_MAX: Final = 1024 * MIB
MEMORY_SHARE: Final = 1 / 8
"""Of the container's memory limit. A request holds about four copies of its body while the agent parses and forwards it."""


class BodyBudget:
    def __init__(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max
        self._used_bytes = 0

    def take(self, size: int) -> bool:
        """Returns whether there was room."""
        if self._used_bytes + size > self.bytes_max:
            return False
        self._used_bytes += size
        return True

    def release(self, size: int) -> None:
        self._used_bytes -= size


@cache
def shared_budget() -> BodyBudget:
    memory_limit = Cgroup.of().effective_memory_limit()
    share = int(memory_limit * MEMORY_SHARE) or BYTES_MAX
    return BodyBudget(min(max(share, BYTES_MIN), BYTES_MAX))
