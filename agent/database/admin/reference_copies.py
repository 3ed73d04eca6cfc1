"""Compares the copies of reference tables with the home shard's, and overwrites those that differ."""

from functools import partial
from typing import NamedTuple

from agent.database.admin import triggers
from agent.database.admin.cluster import AdminError, Cluster, Relation, Server, with_short_locks
from agent.database.sql.quoting import identifiers, joined, verbatim


class Difference(NamedTuple):
    table: str
    shard: str
    rows: int
    home_rows: int


def compare(cluster: Cluster) -> list[Difference]:
    """Writes to each table wait while it is read."""
    differences: list[Difference] = []
    for name, table in cluster.map.schema.tables.items():
        if table.reference:
            differences += with_short_locks(cluster.servers(), partial(_compare_table, cluster, name))
    return differences


def _compare_table(cluster: Cluster, name: str) -> list[Difference]:
    relation = Relation(name)
    table = cluster.map.schema.tables[name]
    home, *others = cluster.servers()
    for server in (home, *others):
        server.run(t"LOCK {relation:i} IN SHARE MODE")  # also waits for prepared transactions
    home_rows, home_sum = home.checksum(relation, table)
    differences = []
    for server in others:
        rows, row_sum = server.checksum(relation, table)
        if (rows, row_sum) != (home_rows, home_sum):
            differences.append(Difference(name, server.name, rows, home_rows))
    return differences


def repair(cluster: Cluster, differences: list[Difference]) -> None:
    """Replace the differing copies with the home shard's rows, in one transaction per shard."""
    home = cluster[cluster.map.home]
    for shard in sorted({difference.shard for difference in differences}):
        names = [difference.table for difference in differences if difference.shard == shard]
        with_short_locks([cluster[shard], home], partial(_overwrite, cluster, cluster[shard], names))


def _overwrite(cluster: Cluster, server: Server, names: list[str]) -> None:
    home = cluster[cluster.map.home]
    relations = identifiers(map(Relation, names))
    home.run(t"LOCK {relations:q} IN SHARE MODE")
    server.run(t"LOCK {relations:q} IN EXCLUSIVE MODE")  # checks of foreign keys wait, and reads do not
    copy_tables(cluster, server, names)
    for name in names:
        _check_foreign_keys(server, name)


def copy_tables(cluster: Cluster, server: Server, names: list[str]) -> None:
    """Give a shard the home shard's rows of these tables, in the caller's transaction."""
    home = cluster[cluster.map.home]
    relations = {name: Relation(name) for name in names}
    with triggers.suspended(server, relations.values()):
        for name, relation in relations.items():
            table = cluster.map.schema.tables[name]
            server.run(t"DELETE FROM {relation:i}")
            server.copy_from(home, name, table)
            if server.checksum(relation, table) != home.checksum(relation, table):
                raise AdminError(f"reference table {name} changed while shard {server.name} copied it")


def _check_foreign_keys(server: Server, name: str) -> None:
    """Refuse to remove a row that only this copy has while sharded rows refer to it."""
    relation = Relation(name)
    foreign_keys = t"""SELECT conname, conrelid::regclass::text, pilotfish.column_names(conrelid, conkey),
        pilotfish.column_names(confrelid, confkey) FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 AND convalidated
        AND confrelid = {str(relation)}::regclass AND conrelid IN (SELECT relid FROM pilotfish.distributed() WHERE key <> '')"""
    for constraint, source, columns, targets in server.run(foreign_keys):
        referring = joined(t"s.{column:i}" for column in columns)
        referred = joined(t"t.{column:i}" for column in targets)
        orphan = server.value(
            t"SELECT ROW({referring:q})::text FROM {verbatim(source):q} s WHERE ROW({referring:q}) IS NOT NULL "
            t"AND NOT EXISTS (SELECT FROM {relation:i} t WHERE ({referred:q}) = ({referring:q})) LIMIT 1"
        )
        if orphan is not None:
            raise AdminError(
                f"on shard {server.name}, {source} refers to {orphan} in {name} ({constraint}), which the home shard lacks; "
                "change or delete the referring rows, then repair again"
            )
