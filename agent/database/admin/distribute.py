"""Shards tables that already have rows. Statements on them wait until one transaction on all shards has copied and verified the rows."""

from collections.abc import Sequence

from agent.database.admin import layout, migrations, prepared
from agent.database.admin.cluster import AdminError, Cluster, Relation
from agent.database.admin.fence import refresh_routers
from agent.database.admin.operations import require_settled
from agent.database.sql.quoting import identifiers
from agent.database.sql.schema_change import SETTLE, SchemaChange, shard_tables_sql
from agent.database.sql.shard_map import DATA_SCHEMA, Table, partition_stem


def distribute(cluster: Cluster, names: Sequence[str]) -> list[str]:
    """Returns a note per table."""
    require_settled(cluster)
    listed = cluster.config.shard_keys()
    keys = _undistributed(cluster, names)
    if not keys:
        return ["nothing to distribute"]
    cluster.publish(distributing=tuple(keys))
    refresh_routers(cluster)
    change = SchemaChange(cluster.map, listed)
    with prepared.atomic(cluster):
        cluster.run(change.begin_statement())
        notes = _shard(cluster, change, {name: key for name, key in keys.items() if key})
        for name in (name for name, key in keys.items() if not key):
            cluster.run(change.make_reference(name))
            notes.append(f"{name}: on every shard")
        cluster.run(change.copy_referenced_tables())
        for server in cluster.servers():
            server.run(SETTLE)
        change.log(SETTLE)
        cluster.run(change.inspect())
        updated = migrations.record(cluster, change, distributing=())
    cluster.map = updated
    return [*notes, *(text for _, text in change.notices)]


def _undistributed(cluster: Cluster, names: Sequence[str]) -> dict[str, str]:
    """The configured keys of the named tables, or of all listed ones, that are not distributed yet."""
    listed = cluster.config.shard_keys()
    tables = cluster.map.schema.tables
    for name in names:
        if name not in tables:
            raise AdminError(f"table {name} does not exist")
        if name not in listed:
            raise AdminError(f"table {name} is not listed in database.tables")
    keys = {}
    for name in names or [name for name in listed if name in tables]:
        if not tables[name].distributed:
            keys[name] = listed[name]
        elif tables[name].key != listed[name]:
            raise AdminError(f"table {name} is already distributed differently, which cannot change")
    return keys


def _shard(cluster: Cluster, change: SchemaChange, keys: dict[str, str]) -> list[str]:
    """Replace the tables with partitioned ones and copy their rows. Indexes and foreign keys come last."""
    home, *others = servers = cluster.servers()
    finish: list[str] = []
    link: list[str] = []
    entries, notes = [], []
    for name, key in keys.items():
        home.run(t"LOCK {Relation(name):i}")
        floors = home.text(t"SELECT pilotfish.floors({name})") or b"{}"
        entries.append((name, key, floors))
        for server in reversed(servers):
            [(more_finish, more_link)] = server.run(t"SELECT * FROM pilotfish.replace_table({name}, {key}, {partition_stem(name)})")
            server.run(t"SELECT pilotfish.interleave_table({name}, {floors.decode()})")
        finish, link = finish + more_finish, link + more_link
        old = cluster.map.schema.tables[name]
        rows = _copy_rows(cluster, name, Table(old.columns, key, generated=old.generated))
        notes.append(f"{name}: sharded by {key}, {rows} rows verified")
    change.log(shard_tables_sql(entries))
    home.run(t"SELECT pilotfish.run_all({finish + link}::text[])")
    cluster.run(change.copy_referenced_tables())  # before the other shards check their foreign keys
    for server in others:
        server.run(t"SELECT pilotfish.run_all({finish + link}::text[])")
    for server in servers if keys else ():
        server.run(t"ANALYZE {identifiers(map(Relation, keys)):q}")
    return notes


def _copy_rows(cluster: Cluster, name: str, table: Table) -> int:
    home, *others = servers = cluster.servers()
    new = Relation(name)
    old = Relation(name, DATA_SCHEMA)
    columns = identifiers(table.stored_columns)
    for server in others:
        server.copy_from(home, name, table, layout.owned_by(server.name, table, cluster.map), DATA_SCHEMA)
    stays = layout.owned_by(home.name, table, cluster.map)
    home.run(t"INSERT INTO {new:i} ({columns:q}) OVERRIDING SYSTEM VALUE SELECT {columns:q} FROM {old:i} WHERE {stays:q}")
    expected = home.checksum(old, table)
    counts, sums = zip(*(server.checksum(new, table) for server in servers), strict=True)
    if (sum(counts), sum(sums)) != expected:
        raise AdminError(f"verification failed: the shards' rows of {name} differ from the original")
    return expected[0]
