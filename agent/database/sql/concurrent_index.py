"""Splits CREATE INDEX CONCURRENTLY on a sharded table into one build per partition."""

import secrets
from string.templatelib import Template

from agent.database.sql.quoting import identifier, render
from agent.database.sql.shard_map import DATA_SCHEMA, ShardMap, partition_name
from agent.database.sql.syntax import deparse, names, parse


def table_query(sql: bytes) -> Template:
    """A query for the name of the table that CREATE INDEX or DROP INDEX concerns, if it is in the schema public."""
    node = parse(sql).stmts[0].stmt
    if node.HasField("index_stmt"):
        relation = node.index_stmt.relation
        name = identifier(*filter(None, (relation.schemaname, relation.relname)))
        table = t"pg_catalog.to_regclass({name})"
    else:
        index = identifier(*names(node.drop_stmt.objects[0].list.items))
        table = t"(SELECT indrelid FROM pg_catalog.pg_index WHERE indexrelid = pg_catalog.to_regclass({index}))"
    return t"SELECT relname FROM pg_catalog.pg_class WHERE oid = {table:q} AND relnamespace = pg_catalog.to_regnamespace('public')"


def partition_builds(sql: bytes, table: str, shard_map: ShardMap) -> list[tuple[str, bytes, bytes]]:
    """For each partition: its shard, a statement that drops the new index, and one that builds it."""
    tree = parse(sql)
    index = tree.stmts[0].stmt.index_stmt
    if not (index.concurrent and shard_map.schema.tables[table].key):
        return []
    stem = secrets.token_hex(8)
    builds = []
    for bucket, shard in enumerate(shard_map.owners):
        index.relation.schemaname = DATA_SCHEMA
        index.relation.relname = partition_name(table, bucket)
        index.idxname = f"new_{stem}${bucket}"
        drop = render(t"DROP INDEX IF EXISTS {DATA_SCHEMA:i}.{index.idxname:i}")
        builds.append((shard, drop.encode(), deparse(tree)))
    return builds
