"""The log on a real disk: opened again, killed, damaged, compacted."""

import asyncio
import errno
import hashlib
import json
import os
import shutil
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from agent.consensus.replica.log import HardState, SnapshotMeta
from agent.consensus.wal.core.errors import WalCorrupt
from agent.consensus.wal.core.log import WalConfig
from agent.consensus.wal.folder import WalInUse
from agent.consensus.wal.store import Wal
from agent.runtime.log import Logger
from tests.harness.command import pilotfish
from tests.harness.consensus.wal import RecordingWalHost, batch, close, opened, write


def test_reopened_log_keeps_entries_and_id(tmp_path: Path) -> None:
    first = write(tmp_path / "a" / "log", 100)
    wal, recovered = opened(tmp_path / "a" / "log")
    close(wal)
    assert [entry.index for entry in recovered.entries] == list(range(1, 101))
    assert recovered.hard == HardState(1, 7, 99)
    assert wal.me == first.me
    assert len(list((tmp_path / "a" / "log").glob("*.wal"))) == 3
    assert (tmp_path / "a" / "log").stat().st_mode & 0o77 == 0


def test_batches_share_syncs(tmp_path: Path) -> None:
    async def main() -> Wal:
        wal, _ = opened(tmp_path / "log", WalConfig())
        heard = RecordingWalHost()
        wal.start(heard)
        for number in range(1, 1001):
            wal.persist(batch(number, number))
        await heard.until_stored(1000)
        await wal.close()
        return wal

    wal = asyncio.run(main())
    assert 0 < wal.stats.writes < 200, "the thread writes what has been queued while it was busy in one write"
    close(opened(tmp_path / "log")[0])


WRITER = """
import asyncio, sys
from pathlib import Path
from agent.consensus.wal.core.log import WalConfig
from agent.consensus.replica.log import SnapshotMeta
from agent.runtime.log import Logger
from agent.consensus.wal.store import Wal
from tests.harness.consensus.wal import RecordingWalHost as RecordingWalHost, batch

async def main():
    wal, recovered = Wal.open(Path(sys.argv[1]), "blue", lambda: 5, Logger("error"), config=WalConfig(segment_bytes=65536, fill_bytes=8192))
    first = recovered.entries[-1].index + 1 if recovered.entries else recovered.snapshot.index + 1
    print("first", first, flush=True)
    heard = RecordingWalHost()
    wal.start(heard)
    def stored(number):
        print(first + number - 1, flush=True)
        heard._changed.set()
        heard.numbers.append(number)
    heard.stored = stored
    for number in range(1, 1_000_000):
        wal.persist(batch(number, first + number - 1, octets=number % 700))
        if number % 5 == 0:
            await heard.until_stored(number - 3)
        if number % 400 == 0:
            sink = wal.begin_snapshot(SnapshotMeta(first + number - 200, 1))
            sink.append(b"state" * 1000)
            sink.commit(lambda meta, ok: wal.compact(meta.index - 50))

asyncio.run(main())
"""


def test_kill_during_writes_keeps_acknowledged_entries(tmp_path: Path) -> None:
    reported = 0
    for life in range(5):
        process = subprocess.Popen([sys.executable, "-c", WRITER, str(tmp_path)], stdout=subprocess.PIPE, text=True)
        assert process.stdout is not None
        word, _, first = process.stdout.readline().partition(" ")
        assert word == "first" and int(first) > reported
        for _ in range(150 + 77 * life):
            reported = int(process.stdout.readline())
        process.kill()
        rest = process.stdout.read().splitlines()
        process.stdout.close()
        process.wait()
        # The last line may be cut short by the kill.
        reported = max([reported, *map(int, rest[:-1])])
    wal, recovered = opened(tmp_path)
    close(wal)
    last = recovered.entries[-1].index
    assert last >= reported
    assert [entry.index for entry in recovered.entries] == list(range(recovered.snapshot.index + 1, last + 1))
    assert recovered.snapshot.index > 0
    assert all(set(entry.data) <= {entry.data[0]} for entry in recovered.entries if entry.data)


def test_strace_counts_the_writes_that_are_made_durable(tmp_path: Path) -> None:
    if shutil.which("strace") is None:
        pytest.skip("strace is not installed")
    trace = tmp_path / "trace"
    program = (
        WRITER.replace("range(1, 1_000_000)", "range(1, 501)").replace("number % 5 == 0", "number == 500").replace("number - 3", "number")
    )
    command = [
        "strace",
        "-f",
        "-o",
        str(trace),
        "-e",
        "trace=pwritev2,pwritev,fsync,fdatasync",
        sys.executable,
        "-c",
        program,
        str(tmp_path / "log"),
    ]
    ran = subprocess.run(command, capture_output=True, text=True, check=False)
    if ran.returncode and "ptrace" in ran.stderr.lower():
        pytest.skip(f"strace may not trace here: {ran.stderr.strip()[:100]}")
    assert ran.returncode == 0, ran.stderr
    lines = trace.read_text().splitlines()
    durable = [line for line in lines if "RWF_DSYNC" in line or "fdatasync(" in line or "fsync(" in line]
    assert 5 < len(durable) < 200, "500 persists"


def test_durable_write_falls_back_to_two_syscalls(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    calls: list[str] = []

    def unknown(*_: object) -> int:
        calls.append("pwritev")
        raise OSError(errno.EOPNOTSUPP, os.strerror(errno.EOPNOTSUPP))

    def synced(file: int) -> None:
        calls.append("fdatasync")
        os.fsync(file)

    monkeypatch.setattr("agent.consensus.wal.folder.DSYNC", 2)  # some builds of Python lack os.RWF_DSYNC
    monkeypatch.setattr("agent.consensus.wal.folder.os.pwritev", unknown)
    monkeypatch.setattr("agent.consensus.wal.folder._datasync", synced)
    write(tmp_path, 40)
    assert calls.count("pwritev") == 1 and calls.count("fdatasync") >= 10
    wal, recovered = opened(tmp_path)
    close(wal)
    assert len(recovered.entries) == 40


def test_log_is_locked_exclusively(tmp_path: Path) -> None:
    wal, _ = opened(tmp_path)
    with pytest.raises(WalInUse, match="in another process"):
        opened(tmp_path)
    close(wal)
    close(opened(tmp_path)[0])


def test_another_groups_log_is_refused(tmp_path: Path) -> None:
    close(opened(tmp_path)[0])
    with pytest.raises(WalCorrupt) as refused:
        Wal.open(tmp_path, "green", lambda: 1, Logger("error"))
    assert refused.value.reason == "group"
    assert "move the folder away" in str(refused.value)
    close(opened(tmp_path)[0])


def test_a_missing_segment_is_refused(tmp_path: Path) -> None:
    write(tmp_path, 300)
    segments = sorted(tmp_path.glob("*.wal"))
    assert len(segments) > 5
    segments[2].unlink()
    with pytest.raises(WalCorrupt) as refused:
        opened(tmp_path)
    assert refused.value.reason == "missing_segment"


# -- compaction


def test_an_own_snapshot_may_be_ahead_of_the_log(tmp_path: Path) -> None:
    """After a full disk, the log may lag the committed and applied state."""
    folder = tmp_path / "log"

    async def main() -> None:
        wal, _ = opened(folder)
        heard = RecordingWalHost()
        wal.start(heard)
        wal.persist(batch(1, 1, 3))
        await heard.until_stored(1)
        taken: list[bool] = []
        sink = wal.begin_snapshot(SnapshotMeta(5, 1))
        sink.append(b"the state after 5")
        sink.commit(lambda meta, ok: (taken.append(ok), heard.took())[1])
        await heard.until(lambda: taken, "the snapshot")
        wal.persist(batch(2, 4, 4))
        await heard.until_stored(2)
        assert not heard.failed
        await wal.close()

    asyncio.run(main())
    wal, recovered = opened(folder)
    close(wal)
    assert recovered.snapshot.index == 5
    assert [entry.index for entry in recovered.entries] == [6, 7]


def test_compaction_deletes_segments_and_keeps_what_an_older_snapshot_needs(tmp_path: Path) -> None:
    async def main() -> list[SnapshotMeta]:
        wal, _ = opened(tmp_path)
        heard = RecordingWalHost()
        wal.start(heard)
        metas: list[SnapshotMeta] = []
        for number in range(1, 301):
            wal.persist(batch(number, number))
            if number % 100 == 0:
                await heard.until_stored(number)
                sink = wal.begin_snapshot(SnapshotMeta(number - 10, 1))
                sink.append(b"state")
                sink.commit(lambda meta, ok: (metas.append(meta), heard.took()))
                await heard.until(lambda number=number: metas and metas[-1].index == number - 10, "the snapshot")
                wal.compact(number - 20)
        wal.persist(batch(301, 301))
        await heard.until_stored(301)
        await wal.close()
        return metas

    metas = asyncio.run(main())
    segments = sorted(path.name for path in tmp_path.glob("*.wal"))
    assert segments[0] > f"{1:016x}.wal"
    wal, recovered = opened(tmp_path)
    close(wal)
    assert recovered.snapshot == metas[-1]
    assert [entry.index for entry in recovered.entries] == list(range(291, 302))
    # The newest is damaged: the one before is used, and the log reaches back to it.
    newest = max(tmp_path.glob("*.snap"))
    newest.write_bytes(b"x" + newest.read_bytes()[1:])
    wal, recovered = opened(tmp_path)
    assert wal.stats.bad_snapshots == 1
    close(wal)
    assert recovered.snapshot == metas[-2]
    assert [entry.index for entry in recovered.entries] == list(range(191, 302))
    for path in tmp_path.glob("*.snap"):
        path.unlink()
    with pytest.raises(WalCorrupt) as refused:
        opened(tmp_path)
    assert refused.value.reason == "snapshot"


def test_installed_snapshot_replaces_the_log(tmp_path: Path) -> None:
    data = b"state" * 100
    meta = SnapshotMeta(50, 3, size=len(data), digest=hashlib.sha256(data).digest())

    async def main() -> None:
        wal, _ = opened(tmp_path)
        heard = RecordingWalHost()
        wal.start(heard)
        for number in range(1, 11):
            wal.persist(batch(number, number))
        sink = wal.begin_snapshot(meta)
        sink.append(data[:100])
        sink.append(data[100:])
        done: list[bool] = []
        sink.commit(lambda _, ok: (done.append(ok), heard.took()))
        await heard.until(lambda: done, "the snapshot")
        assert done == [True]
        # The log stays unchanged until the state machine installs the snapshot.
        wal.persist(batch(11, 11))
        await heard.until_stored(11)
        wal.install(meta)
        wal.persist(batch(12, 51, count=5, term=3))
        await heard.until_stored(12)
        wal.compact(50)
        wal.persist(batch(13, 56, term=3))
        await heard.until_stored(13)
        await wal.close()

    asyncio.run(main())
    wal, recovered = opened(tmp_path)
    assert b"".join(wal.read_snapshot(recovered.snapshot)) == data
    close(wal)
    assert recovered.snapshot == meta and recovered.hard == HardState(3, 7, 55)
    assert [(entry.index, entry.term) for entry in recovered.entries] == [(index, 3) for index in range(51, 57)]


def test_close_unlocks_the_directory(tmp_path: Path) -> None:
    write(tmp_path, 3)
    targets = []
    for number in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):  # closed since the listing
            targets.append(os.readlink(f"/proc/self/fd/{number}"))
    assert not [target for target in targets if str(tmp_path) in target]


# -- `pilotfish wal`


def command(*words: str) -> subprocess.CompletedProcess[str]:
    return pilotfish("wal", *words)


def test_cli_verifies_dumps_and_explains_recovery(tmp_path: Path) -> None:
    folder = tmp_path / "log"
    write(folder, 100)
    good = command("verify", str(folder))
    assert good.returncode == 0, good.stderr
    assert "group 'blue'" in good.stdout and "term 1, committed 99, snapshot 0, last entry 100" in good.stdout
    records = command("dump", str(folder)).stdout
    assert "head      group 'blue'" in records and "entries 100 to 100 of term 1, 64 bytes, command" in records
    found = json.loads(command("verify", "--json", str(folder)).stdout)
    assert found["damage"] is None and found["recovery"]["recovered"]["entries"] == 100
    segment = sorted(folder.glob("*.wal"))[1]
    data = bytearray(segment.read_bytes())
    data[600] ^= 1
    segment.write_bytes(data)
    bad = command("verify", str(folder))
    assert bad.returncode == 1
    assert f"damaged (checksum): {segment.name}, offset" in bad.stdout and "move the folder away" in bad.stdout
    assert "damaged:" in command("dump", str(segment)).stdout
    assert segment.read_bytes() == data
    with pytest.raises(WalCorrupt, match=segment.name):
        opened(folder)
    none = command("verify", str(tmp_path))
    assert none.returncode == 1 and "no log found" in none.stdout
    assert command("verify", str(tmp_path / "nothing")).returncode == 2
