"""The log on a disk that is full, or fails."""

import asyncio
import errno
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from agent.consensus.wal.core.disk import Op, SyncFolder, Write
from agent.consensus.wal.core.errors import WalFailed
from agent.consensus.wal.folder import RealFolder
from tests.harness.consensus.wal import RecordingWalHost, batch, close, opened


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    place = tmp_path / "small"
    place.mkdir()
    mounted = subprocess.run(["mount", "-t", "tmpfs", "-o", "size=256k", "tmpfs", str(place)], capture_output=True, text=True, check=False)
    if mounted.returncode:
        pytest.skip(f"no small file system can be mounted here: {mounted.stderr.strip()}")
    try:
        yield place
    finally:
        subprocess.run(["umount", "-l", str(place)], check=True)


def test_full_disk_acknowledges_nothing_until_space_returns(small_disk: Path) -> None:
    ballast = small_disk / "ballast"

    async def main() -> int:
        wal, _ = opened(small_disk / "log")
        heard = RecordingWalHost()
        wal.start(heard)
        wal.persist(batch(1, 1))
        await heard.until_stored(1)
        free = os.statvfs(small_disk)
        ballast.write_bytes(bytes(free.f_bavail * free.f_bsize - 8192))
        number = 1
        while not heard.writable:
            number += 1
            wal.persist(batch(number, number, octets=1500))
            await asyncio.sleep(0.001)
            assert number < 1000
        assert heard.writable == [False] and wal.stats.full == 1
        before = heard.numbers[-1]
        for extra in range(10):
            wal.persist(batch(number + 1 + extra, number + 1 + extra))
        assert heard.numbers[-1] == before < number
        ballast.unlink()
        await heard.until_stored(number + 10)
        assert heard.writable == [False, True] and not heard.failed
        await wal.close()
        return number + 10

    last = asyncio.run(main())
    wal, recovered = opened(small_disk / "log")
    close(wal)
    assert [entry.index for entry in recovered.entries] == list(range(1, last + 1))


def test_acknowledged_entries_survive_exit_on_a_full_disk(small_disk: Path) -> None:
    async def main() -> tuple[int, int]:
        wal, _ = opened(small_disk / "log")
        heard = RecordingWalHost()
        wal.start(heard)
        number = 0
        while not heard.writable:
            number += 1
            wal.persist(batch(number, number, octets=1500))
            await asyncio.sleep(0.001)
        await wal.close()
        return heard.numbers[-1], number

    stored, tried = asyncio.run(main())
    wal, recovered = opened(small_disk / "log")
    close(wal)
    assert stored <= recovered.entries[-1].index < tried


LIMITED = """
import asyncio, resource, sys
from pathlib import Path
from agent.consensus.wal.core.log import WalConfig
from agent.runtime.log import Logger
from agent.consensus.wal.store import Wal
from tests.harness.consensus.wal import RecordingWalHost as RecordingWalHost, batch

async def main():
    hard = resource.getrlimit(resource.RLIMIT_FSIZE)[1]
    resource.setrlimit(resource.RLIMIT_FSIZE, (100_000, hard))
    wal, _ = Wal.open(Path(sys.argv[1]), "blue", lambda: 5, Logger("error"), config=WalConfig(fill_bytes=4096))
    heard = RecordingWalHost()
    wal.start(heard)
    number = 0
    while not heard.writable:
        number += 1
        wal.persist(batch(number, number, octets=3000))
        await heard.until(lambda: heard.writable or heard.numbers and heard.numbers[-1] == number, "an answer")
    assert heard.numbers[-1] < number and not heard.failed
    resource.setrlimit(resource.RLIMIT_FSIZE, (hard, hard))
    await heard.until_stored(number)
    assert heard.writable == [False, True]
    await wal.close()
    print(number)

asyncio.run(main())
"""


def test_file_size_limit_counts_as_a_full_disk(tmp_path: Path) -> None:
    ran = subprocess.run([sys.executable, "-c", LIMITED, str(tmp_path)], capture_output=True, text=True, check=False)
    assert ran.returncode == 0, ran.stderr
    wal, recovered = opened(tmp_path)
    close(wal)
    assert [entry.index for entry in recovered.entries] == list(range(1, int(ran.stdout) + 1))


class FailingFolder(RealFolder):
    """A directory with scripted failures."""

    error: int | None = None
    where: type[Any] = Write

    def run(self, op: Op) -> None:
        if self.error is not None and isinstance(op, self.where):
            if isinstance(op, Write):
                # The state left by a short write or a failed sync.
                super().run(Write(op.name, op.offset, op.data[: len(op.data) // 2], sync=False))
            raise OSError(self.error, os.strerror(self.error))
        super().run(op)


@pytest.mark.parametrize(("error", "where"), [(errno.EIO, Write), (errno.EROFS, Write), (errno.ENOSPC, SyncFolder)])
def test_a_disk_that_fails_is_not_tried_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: int, where: type[Any]) -> None:
    monkeypatch.setattr("agent.consensus.wal.store.RealFolder", FailingFolder)

    async def main() -> None:
        wal, _ = opened(tmp_path)
        heard = RecordingWalHost()
        wal.start(heard)
        wal.persist(batch(1, 1))
        await heard.until_stored(1)
        folder = wal._folder
        assert isinstance(folder, FailingFolder)
        folder.where, folder.error = where, error
        for number in range(2, 100):
            wal.persist(batch(number, number, octets=500))
            await heard.until(lambda number=number: heard.failed or heard.numbers[-1] == number, "an end")
        assert heard.failed
        assert isinstance(heard.failed[0], WalFailed) and os.strerror(error) in str(heard.failed[0])
        folder.error = None
        stored = heard.numbers[-1]
        wal.persist(batch(100, 100))
        await asyncio.sleep(0.05)
        assert heard.numbers[-1] == stored and len(heard.failed) == 1
        await wal.close()

    asyncio.run(main())
    wal, recovered = opened(tmp_path)
    close(wal)
    assert recovered.entries[0].index == 1


def test_space_that_comes_and_goes_loses_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("agent.consensus.wal.store.RealFolder", FailingFolder)
    monkeypatch.setattr("agent.consensus.wal.writer.RETRY_S", 0.01)

    async def main() -> None:
        wal, _ = opened(tmp_path)
        heard = RecordingWalHost()
        wal.start(heard)
        folder = wal._folder
        assert isinstance(folder, FailingFolder)
        for turn in range(12):
            folder.error = errno.ENOSPC
            for number in range(turn * 20 + 1, turn * 20 + 21):
                wal.persist(batch(number, number, octets=300))
            await heard.until(lambda turn=turn: heard.writable.count(False) == turn + 1, "the disk to be full")
            assert not heard.numbers or heard.numbers[-1] <= turn * 20
            folder.error = None
            await heard.until_stored(turn * 20 + 20)
        assert heard.writable == [False, True] * 12
        await wal.close()

    asyncio.run(main())
    wal, recovered = opened(tmp_path)
    close(wal)
    assert [entry.index for entry in recovered.entries] == list(range(1, 241))
