"""A simulated disk that keeps synced data and an arbitrary part of unsynced data on power loss.

A crash may keep, lose or tear each unsynced write independently, so a later write can outlive an earlier one. As on POSIX, creating,
renaming or removing a file is durable only after `fsync_folder`.
"""

from random import Random

from msgspec import Struct

SECTOR = 512
"""The atomic write unit in bytes. A torn write ends at a multiple of it."""


class DiskConfig(Struct, frozen=True):
    write_s: float = 0.00002
    fsync_s: float = 0.002


class Write(Struct, frozen=True):
    offset: int
    data: bytes


class File:
    __slots__ = ("durable", "pending")

    def __init__(self) -> None:
        self.durable = bytearray()
        self.pending: list[Write] = []

    def current(self) -> bytes:
        """Return the contents including unsynced writes."""
        image = bytearray(self.durable)
        for write in self.pending:
            apply_write(image, write)
        return bytes(image)

    def settle(self) -> None:
        """Make the pending writes durable."""
        for write in self.pending:
            apply_write(self.durable, write)
        self.pending.clear()


def apply_write(image: bytearray, write: Write) -> None:
    """Apply a write, zero-filling any gap after the end of the file."""
    end = write.offset + len(write.data)
    if len(image) < end:
        image.extend(bytes(end - len(image)))
    image[write.offset : end] = write.data


class SimDisk:
    """Each modifying operation returns its duration in seconds. Raises FileNotFoundError for missing files."""

    def __init__(self, random: Random, config: DiskConfig = DiskConfig()) -> None:  # noqa: B008 - frozen
        self.config = config
        self._random = random
        self._names: dict[str, File] = {}
        self._durable_names: dict[str, File] = {}

    def _file(self, name: str) -> File:
        file = self._names.get(name)
        if file is None:
            raise FileNotFoundError(name)
        return file

    def names(self) -> list[str]:
        return sorted(self._names)

    def size(self, name: str) -> int:
        file = self._file(name)
        return max(len(file.durable), *(write.offset + len(write.data) for write in file.pending), 0)

    def read(self, name: str) -> bytes:
        return self._file(name).current()

    def write(self, name: str, offset: int, data: bytes) -> float:
        """Write to a file, creating it if needed."""
        file = self._names.setdefault(name, File())
        file.pending.append(Write(offset, bytes(data)))
        return self.config.write_s

    def append(self, name: str, data: bytes) -> float:
        return self.write(name, self.size(name) if name in self._names else 0, data)

    def truncate(self, name: str, size: int) -> float:
        """Truncate durably, as the journal records the file's length."""
        file = self._file(name)
        image = bytearray(file.current()[:size])
        file.durable, file.pending = image, []
        return self.config.write_s

    def fsync(self, name: str) -> float:
        """Make the file's contents durable. Its directory entry needs `fsync_folder`."""
        self._file(name).settle()
        return self.config.fsync_s

    def fsync_folder(self) -> float:
        self._durable_names = dict(self._names)
        return self.config.fsync_s

    def rename(self, old: str, new: str) -> float:
        self._names[new] = self._file(old)
        del self._names[old]
        return self.config.write_s

    def remove(self, name: str) -> float:
        self._file(name)
        del self._names[name]
        return self.config.write_s

    def crash(self) -> None:
        """Simulate a power loss, leaving the state that a restart would find."""
        random = self._random
        kept = self._names if random.random() < 0.5 else self._durable_names
        self._names = dict(kept)
        self._durable_names = dict(kept)
        # Visit each file once in name order, so random draws are deterministic.
        done: set[int] = set()
        for name in sorted(self._names):
            file = self._names[name]
            if id(file) not in done:
                done.add(id(file))
                self._settle(file)

    def _settle(self, file: File) -> None:
        random = self._random
        for write in file.pending:
            fate = random.random()
            if fate < 0.4:
                continue
            data = write.data
            if fate < 0.7:
                # Tear at a sector boundary, measured from the start of the file.
                end = write.offset + int(random.random() * (len(data) + 1))
                data = data[: max(0, end // SECTOR * SECTOR - write.offset)]
            if data:
                apply_write(file.durable, Write(write.offset, data))
        file.pending = []
