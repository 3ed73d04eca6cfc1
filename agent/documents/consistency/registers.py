"""The consensus registers behind strong consistency."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import NamedTuple, Protocol


class LevelUnavailable(Exception):
    """A consistency level cannot be met now."""


class LastingOutage(LevelUnavailable):
    """The cause has outlasted an ordinary failover, so waiting for the level is unlikely to help."""


class NotConfigured(LastingOutage):
    """The cause is in the configuration, so waiting cannot help."""


class Registers(Protocol):
    """Linearizable compare-and-set registers. Both methods raise LevelUnavailable."""

    spans_regions: bool

    @property
    def has_lost_leader(self) -> bool:
        """Whether the group has had no leader for longer than an election takes."""

    async def read(self, name: str) -> tuple[str, int]:
        """The value and its revision."""

    async def replace(self, name: str, revision: int, value: str) -> bool:
        """False if the revision has changed, which an earlier attempt of this same call may have done."""


class Takeover(NamedTuple):
    """Global registers that take over from a region's own, once the region has joined a global group."""

    registers: Registers
    has_begun: Callable[[], bool]


async def within[T](deadline: float, step: Awaitable[T]) -> T:
    try:
        async with asyncio.timeout_at(deadline):
            return await step
    except TimeoutError:
        raise LevelUnavailable("the consensus group did not respond in time") from None
