"""Creates a shard's partitions, foreign tables and interleaved sequences."""

from collections.abc import Iterable, Sequence
from typing import Final

from agent.core.sql.quoting import identifier, literal
from agent.core.sql.shard_map import DATA_SCHEMA, QUERY_SCHEMA, ShardMap, partition_name
from agent.database.admin.cluster import AdminError, Cluster, Server

SEQUENCE_STRIDE: Final = 64
"""Shard number n generates ids that are n modulo this, so it also limits how many shards can ever be created."""
_FDW_OPTIONS: Final = {"async_capable": "true", "fetch_size": "1000", "updatable": "false", "truncatable": "false"}


def sharded_tables(shard_map: ShardMap) -> list[str]:
    return [name for name, table in shard_map.schema.tables.items() if table.key]


def partition(table: str, bucket: int, schema: str = DATA_SCHEMA) -> str:
    return identifier(schema, partition_name(table, bucket))


def _bounds(shard_map: ShardMap, bucket: int) -> str:
    return f"FOR VALUES WITH (MODULUS {len(shard_map.owners)}, REMAINDER {bucket})"


def _options(options: dict[str, str]) -> str:
    return f"OPTIONS ({', '.join(f'{identifier(name)} {literal(value)}' for name, value in options.items())})"


def _foreign_server(shard: str) -> str:
    return identifier(f"pilotfish_{shard}")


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


def drop_query_schema(server: Server) -> None:
    server.run(f"DROP SCHEMA IF EXISTS {QUERY_SCHEMA} CASCADE")


def _readers(server: Server, table: str) -> str:
    """The roles that may read the whole table. Foreign tables log in as the administrator, so they grant to these alone."""
    roles = server.column(
        """SELECT DISTINCT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END
        FROM pg_class, aclexplode(coalesce(relacl, acldefault('r', relowner))) WHERE oid = %s::regclass AND privilege_type = 'SELECT'""",
        identifier("public", table),
    )
    return ", ".join([*roles, "CURRENT_USER"])


def update_foreign_servers(server: Server, cluster: Cluster, shard_map: ShardMap) -> None:
    """Make the foreign servers match the map, and the addresses and credentials in the configuration."""
    existing = dict(server.run(r"SELECT substr(srvname, 11), srvoptions FROM pg_foreign_server WHERE srvname LIKE 'pilotfish\_%'"))
    for shard in existing.keys() - shard_map.shards.keys():
        server.run(f"DROP SERVER {_foreign_server(shard)} CASCADE")
    for shard in shard_map.shards:
        url, name = cluster[shard].url, _foreign_server(shard)
        login = {"user": url.user} | ({"password": url.password} if url.password else {"password_required": "false"})
        server.run(f"CREATE SERVER IF NOT EXISTS {name} FOREIGN DATA WRAPPER postgres_fdw")
        for option in existing.get(shard, ()):
            server.run(f"ALTER SERVER {name} OPTIONS (DROP {identifier(option.partition('=')[0])})")
        server.run(
            f"ALTER SERVER {name} {_options(url.libpq_options() | _FDW_OPTIONS)}; DROP USER MAPPING IF EXISTS FOR PUBLIC SERVER {name};"
            f"CREATE USER MAPPING FOR PUBLIC SERVER {name} {_options(login)}"
        )


def build_query_schema(server: Server, cluster: Cluster, shard_map: ShardMap) -> None:
    drop_query_schema(server)
    update_foreign_servers(server, cluster, shard_map)
    server.run(f"CREATE SCHEMA {QUERY_SCHEMA}; GRANT USAGE ON SCHEMA {QUERY_SCHEMA} TO PUBLIC")
    for name, table in shard_map.schema.tables.items():
        if table.reference:
            continue
        parent = identifier(QUERY_SCHEMA, name)
        if table.key:
            server.run(f"CREATE TABLE {parent} (LIKE {identifier('public', name)}) PARTITION BY HASH ({identifier(table.key)})")
        else:
            columns = server.column(
                """SELECT format('%%I %%s', attname, format_type(atttypid, atttypmod))
                    || CASE attcollation WHEN 0 THEN '' ELSE ' COLLATE ' || attcollation::regcollation END
                FROM pg_attribute WHERE attrelid = %s::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum""",
                identifier("public", name),
            )
            home = _foreign_server(shard_map.home)
            server.run(f"CREATE FOREIGN TABLE {parent} ({', '.join(columns)}) SERVER {home} OPTIONS (schema_name 'public')")
        server.run(f"GRANT SELECT ON {parent} TO {_readers(server, name)}")
    point_at_owners(server, shard_map, range(len(shard_map.owners)))


def point_at_owners(server: Server, shard_map: ShardMap, buckets: Iterable[int]) -> None:
    """Each foreign table names one partition on its owner, so an outdated one fails instead of returning no rows."""
    buckets = list(buckets)
    for table in sharded_tables(shard_map):
        foreign = ", ".join(partition(table, bucket, QUERY_SCHEMA) for bucket in buckets)
        create = "".join(
            f"CREATE FOREIGN TABLE {partition(table, bucket, QUERY_SCHEMA)} PARTITION OF {identifier(QUERY_SCHEMA, table)} "
            f"{_bounds(shard_map, bucket)} SERVER {_foreign_server(shard_map.owners[bucket])} OPTIONS (schema_name '{DATA_SCHEMA}');"
            for bucket in buckets
        )
        server.run(f"DROP FOREIGN TABLE IF EXISTS {foreign}; {create} GRANT SELECT ON {foreign} TO {_readers(server, table)}")


def sequences(server: Server) -> dict[str, str | None]:
    """Each sequence's quoted name, and the table that owns it."""
    return dict(
        server.run(
            """SELECT format('public.%I', s.relname), owner.relname FROM pg_class s
            LEFT JOIN pg_depend ON (classid, objid, refclassid) = (s.tableoid, s.oid, s.tableoid) AND deptype IN ('a', 'i')
            LEFT JOIN pg_class owner ON owner.oid = refobjid WHERE s.relkind = 'S' AND s.relnamespace = 'public'::regnamespace"""
        )
    )


def interleaved_sequences(server: Server, shard_map: ShardMap) -> list[str]:
    """The sequences that several shards draw from."""
    return [name for name, owner in sequences(server).items() if owner is None or shard_map.schema.tables[owner].key]


def next_value(server: Server, sequence: str) -> int:
    return int(server.value(f"SELECT last_value + is_called::int FROM {sequence}"))


def restart_sequence(server: Server, shard_map: ShardMap, sequence: str, at_least: int) -> None:
    start = at_least + (shard_map.shards[server.name].number - at_least) % SEQUENCE_STRIDE
    server.run(f"ALTER SEQUENCE {sequence} INCREMENT {SEQUENCE_STRIDE} NO CYCLE START {start} RESTART")


def interleave_new_sequences(server: Server, shard_map: ShardMap, old_oids: Sequence[int]) -> None:
    for name in interleaved_sequences(server, shard_map):
        [(oid, increment)] = server.run("SELECT seqrelid, seqincrement FROM pg_sequence WHERE seqrelid = %s::regclass", name)
        [(value, used)] = server.run(f"SELECT last_value, is_called FROM {name}")
        if oid not in old_oids and not used and increment == 1:
            restart_sequence(server, shard_map, name, value)
        elif increment != SEQUENCE_STRIDE or (value - shard_map.shards[server.name].number) % SEQUENCE_STRIDE:
            raise AdminError(
                f"sequence {name} would repeat ids across shards: do not restart it, set its increment, or use it in the migration "
                "that creates it"
            )
