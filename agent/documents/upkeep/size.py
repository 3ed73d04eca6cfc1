"""Measures the store for a metric, from the database's own statistics, so that it needs no scan and no lock on a table."""

from typing import Final

from agent.documents.partitions.store import PartitionedStore
from agent.documents.storage.database import Database

_SQLITE: Final = "SELECT page_count * page_size FROM pragma_page_count, pragma_page_size"
_POSTGRES: Final = """
SELECT coalesce(sum(relation.relpages + coalesce(toast.relpages, 0)), 0) * current_setting('block_size')::bigint
FROM pg_class relation LEFT JOIN pg_class toast ON toast.oid = relation.reltoastrelid
WHERE relation.relnamespace = (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('@replica'))
"""


def stored_bytes(store: PartitionedStore) -> int:
    """The size of the tables and indexes on the servers that work. Call it on the storage thread."""
    return sum(_size_of(server.database) for index, server in enumerate(store.servers) if index not in store.down)


def _size_of(database: Database) -> int:
    ((size,),) = database.query(_POSTGRES if database.shared else _SQLITE)
    return int(size)
