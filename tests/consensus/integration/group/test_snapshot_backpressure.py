"""A slow disk must not make a snapshot queue a second copy of the state in memory."""

import asyncio
import threading
from unittest.mock import Mock

from agent.consensus.modes.core.epoch import ORDERED
from agent.consensus.replica.log import Members
from agent.consensus.snapshots import BACKLOG_BYTES_MAX, Snapshots
from agent.consensus.wal import store as files
from agent.consensus.wal.core.log import WalConfig
from agent.consensus.wal.interfaces import WalStats
from tests.harness.wait import until


def test_serialization_waits_for_the_disk(tmp_path):
    async def run():
        disk = files.Snapshots(tmp_path, "main", (), WalConfig(), WalStats(), Mock(), asyncio.get_running_loop().call_soon_threadsafe)
        stalled, chunks = threading.Event(), [bytes(BACKLOG_BYTES_MAX // 2)] * 5
        host = Mock(mode=ORDERED, applier=Mock(index=5, term=1, members=Members(), epoch=0, halted=False), stats=Mock(snapshots=0))
        machine = Mock(snapshot=lambda: (chunks.pop() for _ in range(5)))
        snapshots = Snapshots(host, Mock(begin_snapshot=disk.begin), machine, 1000, 1 << 20, Mock())
        disk.submit(lambda: stalled.wait(60))
        snapshots.take()
        await until(lambda: len(chunks) <= 2)
        await asyncio.sleep(0.05)
        remaining = len(chunks)
        stalled.set()
        await until(lambda: snapshots.last == 5)
        disk.close()
        assert (remaining, snapshots.newest.size) == (2, 5 * BACKLOG_BYTES_MAX // 2)

    asyncio.run(run())
