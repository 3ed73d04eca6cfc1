"""A recording host for testing a log without a replica."""

import asyncio
import random
from collections.abc import Callable
from pathlib import Path

from agent.consensus.replica.io import Persist
from agent.consensus.replica.log import Entry, HardState, Recovered
from agent.consensus.wal.core.log import WalConfig
from agent.consensus.wal.store import Wal
from agent.runtime.log import Logger

WAIT_S = 60
SMALL = WalConfig(segment_bytes=4096, fill_bytes=1024)


class RecordingWalHost:
    """A `WalHost` that records its callbacks."""

    def __init__(self) -> None:
        self.numbers: list[int] = []
        self.writable: list[bool] = []
        self.failed: list[Exception] = []
        self._changed = asyncio.Event()

    def stored(self, number: int) -> None:
        self.numbers.append(number)
        self._changed.set()

    def storage(self, writable: bool, why: str) -> None:
        self.writable.append(writable)
        self._changed.set()

    def storage_failed(self, error: Exception) -> None:
        self.failed.append(error)
        self._changed.set()

    def took(self, *_: object) -> None:
        self._changed.set()

    async def until(self, condition: Callable[[], object], what: str) -> None:
        async def wait() -> None:
            while not condition():
                self._changed.clear()
                await self._changed.wait()

        try:
            await asyncio.wait_for(wait(), WAIT_S)
        except TimeoutError:
            raise AssertionError(f"waited for {what}: {self.numbers[-3:]}, {self.writable}, {self.failed}") from None

    async def until_stored(self, number: int) -> None:
        await self.until(lambda: self.numbers and self.numbers[-1] >= number, f"{number} to be stored")


def batch(number: int, first: int, count: int = 1, octets: int = 64, term: int = 1) -> Persist:
    """`count` entries from index `first` on."""
    data = bytes((number % 251 + 1,)) * octets
    entries = tuple(Entry(term, first + at, 0, data) for at in range(count))
    return Persist(number, HardState(term, 7, first - 1), entries)


def opened(folder: Path, config: WalConfig = SMALL) -> tuple[Wal, Recovered]:
    return Wal.open(folder, "blue", lambda: random.randrange(1, 2**53), Logger("error"), config=config)


def write(folder: Path, count: int, config: WalConfig = SMALL) -> Wal:
    async def main() -> Wal:
        wal, recovered = opened(folder, config)
        heard = RecordingWalHost()
        wal.start(heard)
        first = recovered.entries[-1].index + 1 if recovered.entries else recovered.snapshot.index + 1
        for number in range(1, count + 1):
            wal.persist(batch(number, first + number - 1))
            if number % 4 == 0:
                await heard.until_stored(number)
        await heard.until_stored(count)
        await wal.close()
        return wal

    return asyncio.run(main())


def close(wal: Wal) -> None:
    asyncio.run(wal.close())
