"""Shards tables that already have rows. Statements on them wait until one transaction on all shards has copied and verified the rows."""

from collections.abc import Sequence

from agent.database.admin import migrations, prepared
from agent.database.admin.cluster import AdminError, Cluster
from agent.database.admin.fence import refresh_routers
from agent.database.admin.operations import require_settled
from agent.database.sql.hashing import bucket_sql
from agent.database.sql.quoting import identifier, literal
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
        home.run(f"LOCK {identifier('public', name)}")
        floors = home.text(f"SELECT pilotfish.floors({literal(name)})") or b"{}"
        entries.append((name, key, floors))
        for server in reversed(servers):
            [(more_finish, more_link)] = server.run("SELECT * FROM pilotfish.replace_table(%s, %s, %s)", name, key, partition_stem(name))
            server.run("SELECT pilotfish.interleave_table(%s, %s)", name, floors.decode())
        finish, link = finish + more_finish, link + more_link
        old = cluster.map.schema.tables[name]
        rows = _copy_rows(cluster, name, Table(old.columns, key, generated=old.generated))
        notes.append(f"{name}: sharded by {key}, {rows} rows verified")
    change.log(shard_tables_sql(entries))
    home.run("SELECT pilotfish.run_all(%s::text[])", finish + link)
    cluster.run(change.copy_referenced_tables())  # before the other shards check their foreign keys
    for server in others:
        server.run("SELECT pilotfish.run_all(%s::text[])", finish + link)
    for server in servers if keys else ():
        server.run(f"ANALYZE {', '.join(identifier('public', name) for name in keys)}")
    return notes


def _copy_rows(cluster: Cluster, name: str, table: Table) -> int:
    home, *others = servers = cluster.servers()
    new, old, columns = identifier("public", name), identifier(DATA_SCHEMA, name), ", ".join(map(identifier, table.stored_columns))

    def owned_by(shard: str) -> str:
        bucket = bucket_sql(identifier(table.key), table.family, len(cluster.map.owners))
        return f"{bucket} = ANY (ARRAY{cluster.map.buckets_of(shard)}::int[])"

    for server in others:
        server.copy_from(home, name, table, owned_by(server.name), DATA_SCHEMA)
    home.run(f"INSERT INTO {new} ({columns}) OVERRIDING SYSTEM VALUE SELECT {columns} FROM {old} WHERE {owned_by(home.name)}")
    expected = home.checksum(old, table)
    counts, sums = zip(*(server.checksum(new, table) for server in servers), strict=True)
    if (sum(counts), sum(sums)) != expected:
        raise AdminError(f"verification failed: the shards' rows of {name} differ from the original")
    return expected[0]
