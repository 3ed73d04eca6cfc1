"""A WAL directory on a simulated disk that can lose power between any two operations."""

from agent.consensus.wal.core.disk import Op, Remove, Rename, Sync, SyncFolder, Truncate, Write
from tests.simulators.disk import SimDisk


class PowerLoss(Exception):
    """The machine lost power. `SimDisk.crash` determines what survives."""


class SimFolder:
    """Implements `agent.consensus.wal.core.disk.Disk` on a `SimDisk`."""

    def __init__(self, disk: SimDisk) -> None:
        self.disk = disk
        self.fails_after: int | None = None
        """Number of disk operations that succeed before the next raises PowerLoss."""

    def names(self) -> list[str]:
        return self.disk.names()

    def size(self, name: str) -> int:
        return self.disk.size(name)

    def read(self, name: str, offset: int, size: int) -> bytes:
        return self.disk.read(name)[offset : offset + size]

    def run(self, op: Op) -> None:
        """Run an operation. A durable write takes two steps, and power can fail between them."""
        disk = self.disk
        self._step()
        if isinstance(op, Write):
            disk.write(op.name, op.offset, op.data)
            if op.sync:
                self._step()
                disk.fsync(op.name)
        elif isinstance(op, Sync):
            disk.fsync(op.name)
        elif isinstance(op, SyncFolder):
            disk.fsync_folder()
        elif isinstance(op, Truncate):
            disk.truncate(op.name, op.size)
        elif isinstance(op, Rename):
            disk.rename(op.old, op.new)
        elif isinstance(op, Remove):
            disk.remove(op.name)

    def _step(self) -> None:
        if self.fails_after is not None:
            if self.fails_after == 0:
                raise PowerLoss
            self.fails_after -= 1
