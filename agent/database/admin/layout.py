"""Creates a shard's partitions, and aligns its sequences."""

from collections.abc import Sequence
from typing import Final

import psycopg

from agent.database.admin.cluster import Server
from agent.database.sql.quoting import identifier
from agent.database.sql.shard_map import DATA_SCHEMA, ShardMap, partition_name

SEQUENCE_STRIDE: Final = 64
"""Shard number n generates ids that are n modulo this, so it also limits how many shards can ever be created."""
_LOCKED_WITH_PARTITIONS: Final = """WITH sharded AS (SELECT relid FROM pilotfish.distributed() WHERE key <> '')
    SELECT string_agg('ONLY ' || relid::regclass, ', ' ORDER BY random()) FROM pilotfish.distributed()
    WHERE (key <> '' AND %s) OR EXISTS (SELECT FROM pg_constraint WHERE contype = 'f'
        AND ((confrelid = relid AND conrelid IN (TABLE sharded)) OR (conrelid = relid AND confrelid IN (TABLE sharded))))"""


def lock_for_partitions(server: Server, *, dropping: bool) -> None:
    """Lock the tables that attaching or dropping partitions will lock, all within one `lock_timeout`.

    Waiting for one of them later, while clients queue for another, could make PostgreSQL end a client's transaction as a deadlock.
    The order differs between attempts, because the application's own order is unknown.
    """
    tables = server.value(_LOCKED_WITH_PARTITIONS, dropping)
    if not tables:
        return
    server.run("SELECT set_config('statement_timeout', current_setting('lock_timeout'), true)")
    try:
        server.run(f"LOCK {tables} IN {'ACCESS' if dropping else 'SHARE ROW'} EXCLUSIVE MODE")
    except psycopg.errors.QueryCanceled as error:
        raise psycopg.errors.LockNotAvailable(str(error)) from None
    server.run("SET LOCAL statement_timeout = 0")


def sharded_tables(shard_map: ShardMap) -> list[str]:
    return [name for name, table in shard_map.schema.tables.items() if table.key]


def partition(table: str, bucket: int, schema: str = DATA_SCHEMA) -> str:
    return identifier(schema, partition_name(table, bucket))


def partitions(shard_map: ShardMap, buckets: Sequence[int]) -> list[str]:
    return [partition(table, bucket) for table in sharded_tables(shard_map) for bucket in buckets]


def _bounds(shard_map: ShardMap, bucket: int) -> str:
    return f"FOR VALUES WITH (MODULUS {len(shard_map.owners)}, REMAINDER {bucket})"


def create_partitions(server: Server, shard_map: ShardMap, buckets: Sequence[int]) -> None:
    """Create those that are missing. ATTACH, unlike CREATE ... PARTITION OF, does not block queries."""
    existing = set(server.column("SELECT tablename FROM pg_tables WHERE schemaname = %s", DATA_SCHEMA))
    for table in sharded_tables(shard_map):
        parent = identifier("public", table)
        for bucket in buckets:
            if partition_name(table, bucket) not in existing:
                server.run(
                    f"CREATE TABLE {partition(table, bucket)} (LIKE {parent} INCLUDING CONSTRAINTS INCLUDING GENERATED INCLUDING STORAGE "
                    f"INCLUDING COMPRESSION); ALTER TABLE {parent} ATTACH PARTITION {partition(table, bucket)} {_bounds(shard_map, bucket)}"
                )
    server.run("SELECT pilotfish.settle(name) FROM pilotfish.distributed() WHERE key <> ''")


def sequences(server: Server) -> set[str]:
    """The qualified names of the sequences in the schema public."""
    return set(server.column("SELECT format('public.%I', sequencename) FROM pg_sequences WHERE schemaname = 'public'"))


def floors(server: Server) -> dict[str, int]:
    """The highest value that each interleaved sequence has given out."""
    return dict(server.value("SELECT pilotfish.floors(NULL)"))


def interleave(server: Server, sequence_floors: dict[str, int]) -> None:
    for sequence, floor in sequence_floors.items():
        server.run("SELECT pilotfish.interleave(%s, %s)", sequence, floor)


def continue_sequences(source: Server, target: Server) -> None:
    """Make the target's ids exceed the source's, so that a moved key's ids keep rising. No router may be drawing from them."""
    own = floors(target)
    for sequence, floor in floors(source).items():
        if floor > own.get(sequence, floor):
            target.run("SELECT setval(%s, pilotfish.own_value(%s), false)", sequence, floor + 1)
