"""The consensus registers behind strong consistency, and the claims that make conditional writes exclusive between replicas."""

import asyncio
import secrets
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from typing import Final, Protocol, TypeVar
from weakref import WeakValueDictionary

T = TypeVar("T")
WRITE_WITHIN_S: Final = 3.0
"""A holder starts its write at most this long after it asked for the claim."""
ABANDONED_AFTER_S: Final = 15.0
"""Leaves that write time to commit or fail."""
POLL_S: Final = (0.005, 0.1)


class LevelUnavailable(Exception):
    """A consistency level cannot be met now."""


class Registers(Protocol):
    """Linearizable compare-and-set registers. Both methods raise LevelUnavailable."""

    spans_regions: bool

    async def read(self, name: str) -> tuple[str, int]:
        """The value and its revision."""

    async def replace(self, name: str, revision: int, value: str) -> bool: ...


async def within(deadline: float, step: Awaitable[T]) -> T:
    try:
        async with asyncio.timeout_at(deadline):
            return await step
    except TimeoutError:
        raise LevelUnavailable("the consensus group did not respond in time") from None


@dataclass(slots=True)
class Claim:
    asked_at: float = 0.0
    """By `time.monotonic`."""
    has_written: bool = False
    is_settled: bool = True
    """The holder has written nothing, or has published its write."""

    def begin_write(self) -> None:
        if not self.has_written and time.monotonic() - self.asked_at > WRITE_WITHIN_S:
            raise LevelUnavailable("the claim on the document expired before the write could start")
        self.has_written, self.is_settled = True, False


class Claims:
    """A claim that is not released may hide a write that was never published. `sync` fetches and publishes it."""

    def __init__(self) -> None:
        self._queues: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._first_seen: dict[str, tuple[int, float]] = {}
        self._releases: set[asyncio.Task[None]] = set()

    @asynccontextmanager
    async def hold(self, registers: Registers, name: str, deadline: float, sync: Callable[[], Awaitable[None]]) -> AsyncIterator[Claim]:
        queue, claim, value = self._queues.setdefault(name, asyncio.Lock()), Claim(), secrets.token_hex(8)
        await within(deadline, queue.acquire())
        try:
            await self._acquire(registers, name, value, claim, deadline, sync)
            yield claim
        finally:
            # The response does not wait for the release, which also follows a request that was cancelled.
            release = asyncio.create_task(self._release(registers, name, value if claim.asked_at and claim.is_settled else "", queue))
            self._releases.add(release)
            release.add_done_callback(self._releases.discard)

    async def _acquire(
        self, registers: Registers, name: str, value: str, claim: Claim, deadline: float, sync: Callable[[], Awaitable[None]]
    ) -> None:
        delay = POLL_S[0]
        while True:
            holder, revision = await within(deadline, registers.read(name))
            if holder and self._first_seen.get(name, (-1,))[0] != revision:
                self._first_seen[name] = revision, time.monotonic()
            if not holder or time.monotonic() - self._first_seen[name][1] > ABANDONED_AFTER_S:
                if holder:
                    await sync()
                claim.asked_at = time.monotonic()
                if await within(deadline, registers.replace(name, revision, value)):
                    self._first_seen.pop(name, None)
                    return
            if asyncio.get_running_loop().time() + delay > deadline:
                raise LevelUnavailable("a conditional write at another replica holds the document")
            await asyncio.sleep(delay)
            delay = min(delay * 2, POLL_S[1])

    @staticmethod
    async def _release(registers: Registers, name: str, value: str, queue: asyncio.Lock) -> None:
        try:
            with suppress(LevelUnavailable):
                if value and (found := await registers.read(name))[0] == value:
                    await registers.replace(name, found[1], "")
        finally:
            queue.release()
