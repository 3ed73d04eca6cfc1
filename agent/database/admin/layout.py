"""Creates a shard's partitions, and aligns its sequences."""

from collections.abc import Sequence
from string.templatelib import Template
from typing import Final

import psycopg

from agent.database.admin.cluster import Relation, Server
from agent.database.sql.hashing import bucket_sql
from agent.database.sql.quoting import identifier, verbatim
from agent.database.sql.shard_map import DATA_SCHEMA, ShardMap, Table, partition_name

SEQUENCE_STRIDE: Final = 64
"""Shard number n generates ids that are n modulo this, so it also limits how many shards can ever be created."""


def lock_for_partitions(server: Server, *, dropping: bool) -> None:
    """Lock the tables that attaching or dropping partitions will lock, all within one `lock_timeout`.

    Waiting for one of them later, while clients queue for another, could make PostgreSQL end a client's transaction as a deadlock.
    The order differs between attempts, because the application's own order is unknown.
    """
    query = t"""WITH sharded AS (SELECT relid FROM pilotfish.distributed() WHERE key <> '')
        SELECT string_agg('ONLY ' || relid::regclass, ', ' ORDER BY random()) FROM pilotfish.distributed()
        WHERE (key <> '' AND {dropping}) OR EXISTS (SELECT FROM pg_constraint WHERE contype = 'f'
            AND ((confrelid = relid AND conrelid IN (TABLE sharded)) OR (conrelid = relid AND confrelid IN (TABLE sharded))))"""
    tables = server.value(query)
    if not tables:
        return
    server.run(t"SELECT set_config('statement_timeout', current_setting('lock_timeout'), true)")
    mode = t"ACCESS EXCLUSIVE" if dropping else t"SHARE ROW EXCLUSIVE"
    try:
        server.run(t"LOCK {verbatim(tables):q} IN {mode:q} MODE")
    except psycopg.errors.QueryCanceled as error:
        raise psycopg.errors.LockNotAvailable(str(error)) from None
    server.run(t"SET LOCAL statement_timeout = 0")


def sharded_tables(shard_map: ShardMap) -> list[str]:
    return [name for name, table in shard_map.schema.tables.items() if table.key]


def partition(table: str, bucket: int, schema: str = DATA_SCHEMA) -> Relation:
    return Relation(partition_name(table, bucket), schema)


def partitions(shard_map: ShardMap, buckets: Sequence[int]) -> list[Relation]:
    return [partition(table, bucket) for table in sharded_tables(shard_map) for bucket in buckets]


def owned_by(shard: str, table: Table, shard_map: ShardMap) -> Template:
    """A condition for the rows of a table that belong on a shard."""
    bucket = verbatim(bucket_sql(identifier(table.key), table.family, len(shard_map.owners)))
    return t"{bucket:q} = ANY ({shard_map.buckets_of(shard):l}::int[])"


def _bounds(shard_map: ShardMap, bucket: int) -> Template:
    return t"FOR VALUES WITH (MODULUS {len(shard_map.owners):l}, REMAINDER {bucket:l})"


def create_partitions(server: Server, shard_map: ShardMap, buckets: Sequence[int]) -> None:
    """Create those that are missing. ATTACH, unlike CREATE ... PARTITION OF, does not block queries."""
    existing = set(server.column(t"SELECT tablename FROM pg_tables WHERE schemaname = {DATA_SCHEMA}"))
    for table in sharded_tables(shard_map):
        parent = Relation(table)
        for bucket in buckets:
            if partition_name(table, bucket) not in existing:
                child = partition(table, bucket)
                server.run(
                    t"CREATE TABLE {child:i} (LIKE {parent:i} INCLUDING CONSTRAINTS INCLUDING GENERATED INCLUDING STORAGE "
                    t"INCLUDING COMPRESSION); ALTER TABLE {parent:i} ATTACH PARTITION {child:i} {_bounds(shard_map, bucket):q}"
                )
    server.run(t"SELECT pilotfish.settle(name) FROM pilotfish.distributed() WHERE key <> ''")


def sequences(server: Server) -> set[str]:
    """The qualified names of the sequences in the schema public."""
    return set(server.column(t"SELECT format('public.%I', sequencename) FROM pg_sequences WHERE schemaname = 'public'"))


def floors(server: Server) -> dict[str, int]:
    """The highest value that each interleaved sequence has given out."""
    return dict(server.value(t"SELECT pilotfish.floors(NULL)"))


def interleave(server: Server, sequence_floors: dict[str, int]) -> None:
    for sequence, floor in sequence_floors.items():
        server.run(t"SELECT pilotfish.interleave({sequence}, {floor})")


def continue_sequences(source: Server, target: Server) -> None:
    """Make the target's ids exceed the source's, so that a moved key's ids keep rising. No router may be drawing from them."""
    own = floors(target)
    for sequence, floor in floors(source).items():
        if floor > own.get(sequence, floor):
            target.run(t"SELECT setval({sequence}, pilotfish.own_value({floor + 1}), false)")
