"""Initializes shards and changes their schema.

A migration runs in one transaction per shard, and none commits until all have succeeded. The home shard commits first and logs the
steps, so that shards that missed the commit, and shards added later, can replay them.
"""

import secrets
from collections.abc import Sequence
from hashlib import sha256
from importlib.resources import files

import msgspec

from agent.core.sql.placement import assign
from agent.core.sql.quoting import identifier
from agent.core.sql.shard_map import Shard, ShardMap
from agent.database.admin import layout
from agent.database.admin.cluster import AdminError, Cluster, Server, with_short_locks
from agent.database.admin.fence import refresh_routers
from agent.database.admin.inspection import check_new_shard, read_schema
from agent.database.admin.script import Step, migration_steps
from agent.database.config import DatabaseTable


def _install_catalog(server: Server) -> None:
    server.run(files(__package__).joinpath("catalog.sql").read_text())


def first_map(cluster: Cluster, buckets: int) -> ShardMap:
    names = list(cluster.config.shards)
    for name in names:
        check_new_shard(cluster[name], cluster[names[0]])
    shards = {name: Shard(number, cluster[name].url.without_credentials()) for number, name in enumerate(names, 1)}
    return ShardMap(id=secrets.token_hex(8), home=names[0], shards=shards, shards_created=len(names), owners=assign([""] * buckets, names))


def _distribution(cluster: Cluster) -> dict[str, DatabaseTable]:
    existing = {name: DatabaseTable(key=table.key, reference=table.reference) for name, table in cluster.map.schema.tables.items()}
    for name, table in cluster.config.tables.items():
        if existing.get(name, table) != table:
            raise AdminError(f"database.tables.{name} differs from the existing table, whose distribution cannot change")
    return cluster.config.tables | existing


def is_applied(cluster: Cluster, name: str, script: str) -> bool:
    query = "SELECT 1 FROM pilotfish.migrations WHERE digest = %s"
    return cluster.map.version > 0 and bool(cluster[cluster.map.home].run(query, _digest(name, script)))


def _digest(name: str, script: str) -> str:
    return sha256(f"{name}\0{script}".encode()).hexdigest()


def migrate(cluster: Cluster, name: str, script: str) -> None:
    distribution = _distribution(cluster)
    steps = migration_steps(script, distribution)
    servers = cluster.servers()

    def apply() -> ShardMap:
        if cluster.map.version == 0:
            for server in servers:
                _install_catalog(server)
        _align_reference_sequences(servers, cluster.map)
        old_sequences = [_run_steps(server, steps, server is servers[0]) for server in servers]
        schema = read_schema(servers[0], distribution, cluster.map.schema)
        if cluster.map.version == 0 and (missing := distribution.keys() - schema.tables.keys()):
            raise AdminError(f"database.tables lists {', '.join(sorted(missing))}, which the schema does not create")
        # A later table of the same name may be distributed differently, so no router may keep a plan for a dropped one.
        updated = cluster.next_map(schema=schema, fencing=schema.last_drop == schema.version)
        entry = (schema.version, _digest(name, script), msgspec.json.encode(steps).decode())
        for server, old in zip(servers, old_sequences, strict=True):
            _finish(server, cluster, updated, old, [entry])
        return updated

    cluster.map = with_short_locks(servers, apply)
    if cluster.map.fencing:
        refresh_routers(cluster)


def _align_reference_sequences(servers: Sequence[Server], shard_map: ShardMap) -> None:
    """A failed migration advances sequences on some shards only. Reference rows must get the same ids everywhere."""
    for sequence, owner in layout.sequences(servers[0]).items():
        if owner in shard_map.schema.tables and shard_map.schema.tables[owner].reference:
            start = layout.next_value(servers[0], sequence)
            for server in servers:
                # RESTART makes this transaction's draws transactional, so a shard that misses the commit draws the same ids later.
                server.run("SELECT setval(%s, %s, false)", sequence, start)
                server.run(f"ALTER SEQUENCE {sequence} RESTART {start}")


def _run_steps(server: Server, steps: Sequence[Step], is_home: bool) -> list[int]:
    """Returns the OIDs of the sequences that existed before."""
    old_sequences = server.column("SELECT seqrelid FROM pg_sequence")
    if any(step.kind == "schema" for step in steps):
        layout.drop_query_schema(server)
    for step in steps:
        if is_home or step.kind != "home data":
            server.run(step.sql)
    server.run("SET CONSTRAINTS ALL IMMEDIATE")  # a deferred violation must surface before any shard commits
    return old_sequences


def _finish(server: Server, cluster: Cluster, shard_map: ShardMap, old_sequences: list[int], log: Sequence[tuple[object, ...]]) -> None:
    for name, table in shard_map.schema.tables.items():
        relation = identifier("public", name)
        if table.reference and server.checksum(relation, table) != cluster[shard_map.home].checksum(relation, table):
            raise AdminError(f"reference table {name} would differ on shard {server.name}; use literals instead of values such as now()")
    layout.create_partitions(server, shard_map, shard_map.buckets_of(server.name))
    layout.interleave_new_sequences(server, shard_map, old_sequences)
    if not server.value("SELECT to_regnamespace('pilotfish_query')"):
        layout.build_query_schema(server, cluster, shard_map)
    for entry in log:
        server.run("INSERT INTO pilotfish.migrations VALUES (%s, %s, %s)", *entry)
    server.store_map(shard_map)


def _log_after(cluster: Cluster, version: int) -> tuple[list[tuple[object, ...]], list[Step]]:
    latest = max(cluster.stored, key=lambda name: cluster.stored[name].schema.version)
    log = cluster[latest].run("SELECT number, digest, document FROM pilotfish.migrations WHERE number > %s ORDER BY number", version)
    return log, [step for _, _, document in log for step in msgspec.json.decode(document, type=list[Step])]


def catch_up(cluster: Cluster, server: Server) -> None:
    """Bring a shard that missed a commit up to the current map."""
    stored, current = cluster.stored.get(server.name), cluster.map
    # Only an interrupted `init` leaves a listed shard empty. Later, recreating it would hide the loss of its rows.
    if (stored is None and current.version > 1) or (stored is not None and stored.version < current.shards[server.name].min_version):
        raise AdminError(f"shard {server.name} has lost data; restore it from a backup or a current replica")

    def apply() -> None:
        if stored is None:
            _install_catalog(server)
        if stored is None or stored.schema.version < current.schema.version:
            log, steps = _log_after(cluster, stored.schema.version if stored else 0)
            _finish(server, cluster, current, _run_steps(server, steps, server.name == current.home), log)
            return
        if (stored.owners, stored.shards.keys()) != (current.owners, current.shards.keys()):
            layout.build_query_schema(server, cluster, current)
        server.store_map(current)

    if stored is None or stored.version < current.version:
        with_short_locks([server], apply)


def provision(cluster: Cluster, server: Server, shard_map: ShardMap) -> None:
    """Give a new shard the schema and the reference rows, in the caller's transaction."""
    home = cluster[shard_map.home]
    log, steps = _log_after(cluster, 0)
    _install_catalog(server)
    _run_steps(server, [step for step in steps if step.kind == "schema"], is_home=False)
    server.run("SET LOCAL session_replication_role = replica")  # no triggers, and any table order
    for name, table in shard_map.schema.tables.items():
        if table.reference:
            server.copy_from(home, name, table)
    for sequence in layout.interleaved_sequences(server, shard_map):
        layout.restart_sequence(server, shard_map, sequence, layout.next_value(home, sequence))  # above any imported id
    _finish(server, cluster, shard_map, server.column("SELECT seqrelid FROM pg_sequence"), log)
