"""A WAL directory on a simulated disk that can lose power between any two operations."""

from agent.consensus.wal.core.disk import Op, Remove, Rename, Sync, SyncFolder, Truncate, Write
from agent.tools.sim.disk import SimDisk


class PowerLoss(Exception):
    """The machine lost power. `SimDisk.crash` determines what survives."""


class SimFolder:
    """Implements `agent.consensus.wal.core.disk.Disk` on a `SimDisk`. `took_s` is the total time of its operations."""

    def __init__(self, disk: SimDisk) -> None:
        self.disk = disk
        self.took_s = 0.0
        self.steps = 0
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
            self.took_s += disk.write(op.name, op.offset, op.data)
            if op.sync:
                self._step()
                self._sync(op.name)
        elif isinstance(op, Sync):
            self._sync(op.name)
        elif isinstance(op, SyncFolder):
            self.took_s += disk.fsync_folder()
        elif isinstance(op, Truncate):
            self.took_s += disk.truncate(op.name, op.size)
        elif isinstance(op, Rename):
            self.took_s += disk.rename(op.old, op.new)
        elif isinstance(op, Remove):
            self.took_s += disk.remove(op.name)

    def _sync(self, name: str) -> None:
        self.took_s += self.disk.fsync(name)

    def _step(self) -> None:
        if self.fails_after is not None:
            if self.fails_after == 0:
                raise PowerLoss
            self.fails_after -= 1
        self.steps += 1
