"""What the other packages may know about a storage format, given its number. The number 0 stands for a store that is not open."""

from agent.documents.storage.database import (
    PARTITIONED,
    REPLICA_SCHEMA,
    UNPARTITIONED,
    UNPARTITIONED_SCHEMA,
    Database,
    StorageError,
)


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
