"""The WAL's directory interface, implemented by `agent/consensus/wal/folder.py` and by the simulator.

File names:
    0000000000000001.wal                    a segment, by hexadecimal sequence number
    0000000000000040-0000000000000007.snap  a snapshot, by index and term
    *.tmp                                   an incomplete file, deleted after a crash
    creating                                the log is still being created, so nothing was acknowledged
    lock                                    held while the log is open (real disks only)
"""

from typing import Final, Protocol

from msgspec import Struct

SEGMENT: Final = ".wal"
SNAP: Final = ".snap"
TEMP_SUFFIX: Final = ".tmp"
CREATING: Final = "creating"
LOCK: Final = "lock"


class Write(Struct, frozen=True, gc=False):
    """Write at `offset`, creating the file if needed. With `sync`, make all writes to the file durable."""

    name: str
    offset: int
    data: bytes
    sync: bool = True


class Truncate(Struct, frozen=True, gc=False):
    """Truncate the file durably."""

    name: str
    size: int


class Sync(Struct, frozen=True, gc=False):
    """Make the file's content and length durable."""

    name: str


class SyncFolder(Struct, frozen=True, gc=False):
    """Make the directory entries durable."""


class Rename(Struct, frozen=True, gc=False):
    old: str
    new: str


class Remove(Struct, frozen=True, gc=False):
    name: str


Op = Write | Truncate | Sync | SyncFolder | Rename | Remove


class Disk(Protocol):
    """A directory. Methods raise OSError like file system calls."""

    def names(self) -> list[str]:
        """Return all file names, sorted."""

    def size(self, name: str) -> int:
        """Return the file's size in bytes."""

    def read(self, name: str, offset: int, size: int) -> bytes:
        """Read `size` bytes, or fewer at the end of the file."""

    def run(self, op: Op) -> None:
        """Execute an operation synchronously. Operations must run in the order the log planned them."""


def segment_name(sequence: int) -> str:
    return f"{sequence:016x}{SEGMENT}"


def segment_sequence(name: str) -> int | None:
    """Return the sequence number, or None if this is not a segment name."""
    return _number(name.removesuffix(SEGMENT), 16) if name.endswith(SEGMENT) else None


def snapshot_name(index: int, term: int) -> str:
    return f"{index:016x}-{term:016x}{SNAP}"


def snapshot_place(name: str) -> tuple[int, int] | None:
    """Return (index, term), or None if this is not a snapshot name."""
    if not name.endswith(SNAP):
        return None
    first, _, second = name.removesuffix(SNAP).partition("-")
    index, term = _number(first, 16), _number(second, 16)
    return (index, term) if index is not None and term is not None else None


def _number(text: str, digits: int) -> int | None:
    return int(text, 16) if len(text) == digits and not text.strip("0123456789abcdef") else None
