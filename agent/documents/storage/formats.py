"""What the other packages may know about a storage format, given its number. The number 0 stands for a store that is not open."""

from typing import Final, NamedTuple

from agent.documents.storage.database import (
    PARTITIONED,
    REPLICA_SCHEMA,
    UNPARTITIONED,
    UNPARTITIONED_SCHEMA,
    Database,
    StorageError,
)

HOOKS_RELEASE: Final = 5
"""The first release that keeps the data which `StorageHooks.needs_this_release` reports."""
ARCHIVE_RELEASE: Final = 6
"""The first release that reads archived erasures."""
RELEASE: Final = ARCHIVE_RELEASE
"""The minor version of the latest release that has introduced data which earlier ones would damage."""
_BASE: Final = 100


class FormatNumber(NamedTuple):
    """The number in `replica.format`: the storage format, and the oldest release that may open the store.

    Every release refuses a number that it does not know. 2 is format 2 for any release, and 502 is format 2 with data that releases before
    0.5 would damage.
    """

    oldest_release: int
    format: int

    @classmethod
    def decode(cls, number: int) -> "FormatNumber":
        return cls(*divmod(number, _BASE))

    def encode(self) -> int:
        return self.oldest_release * _BASE + self.format


def has_partitions(format: int) -> bool:
    """Whether documents are divided into partitions, each with its own log and owner."""
    return format == PARTITIONED


def has_single_log(format: int) -> bool:
    """Whether all documents share one log, which every agent of the replica may extend."""
    return format == UNPARTITIONED


def check_supported(format: int) -> None:
    """Raise StorageError if this release cannot open the format."""
    if format not in (UNPARTITIONED, PARTITIONED):
        raise StorageError(f"the store has format {format}, but this version supports only formats {UNPARTITIONED} and {PARTITIONED}")


def create_tables(database: Database) -> int:
    """Returns their format: the oldest, because a new store does not know yet which one its cluster uses."""
    database.create(REPLICA_SCHEMA)
    database.create(UNPARTITIONED_SCHEMA)
    return UNPARTITIONED
