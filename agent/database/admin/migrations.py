"""Initializes shards and changes their schema.

A migration runs in one transaction per shard, and none commits until all have succeeded. The home shard commits first and logs the
steps, so that other shards can replay them.
"""

import secrets
from hashlib import sha256

import msgspec
from msgspec.structs import replace

from agent.database.admin.cluster import AdminError, Cluster, Server, with_short_locks
from agent.database.admin.fence import refresh_routers
from agent.database.admin.inspection import check_new_shard
from agent.database.admin.installation import install
from agent.database.admin.script import migration_statements, step_kind
from agent.database.sql import reference_tables
from agent.database.sql.effects import redirect_setval, words_of
from agent.database.sql.placement import assign
from agent.database.sql.quoting import verbatim
from agent.database.sql.schema_change import UPDATE_GUARDS, SchemaChange
from agent.database.sql.shard_map import REVISION, Schema, Shard, ShardMap
from agent.database.sql.syntax import deparse, kind_of, parse


def first_map(cluster: Cluster, buckets: int) -> ShardMap:
    names = list(cluster.config.shards)
    for name in names:
        check_new_shard(cluster[name], cluster[names[0]])
    shards = {name: Shard(number, cluster[name].url.without_credentials()) for number, name in enumerate(names, 1)}
    return ShardMap(id=secrets.token_hex(8), home=names[0], shards=shards, shards_created=len(names), owners=assign([""] * buckets, names))


def _check_distribution(cluster: Cluster) -> None:
    for name, listed in cluster.config.tables.items():
        table = cluster.map.schema.tables.get(name)
        if table is not None and table.distributed and (table.key, table.reference) != (listed.key, listed.reference):
            raise AdminError(f"database.tables.{name} differs from the existing table, whose distribution cannot change")


def is_applied(cluster: Cluster, name: str, script: str) -> bool:
    query = t"SELECT 1 FROM pilotfish.migrations WHERE digest = {_digest(name, script)}"
    return cluster.map.version > 0 and bool(cluster[cluster.map.home].run(query))


def _digest(name: str, script: str) -> str:
    return sha256(f"{name}\0{script}".encode()).hexdigest()


def migrate(cluster: Cluster, name: str, script: str) -> list[str]:
    """Returns notes for the operator. Only `init` may pass an empty script."""
    _check_distribution(cluster)
    statements = migration_statements(script) if script or cluster.map.version else []
    servers, listed = cluster.servers(), cluster.config.shard_keys()

    def apply() -> tuple[ShardMap, SchemaChange]:
        start = cluster.map if cluster.map.version else replace(cluster.map, schema=Schema(revision=REVISION, guarded=True))
        for server in servers if not cluster.map.version else ():
            install(server, start)
        change = SchemaChange(start, listed)
        cluster.run(change.inspect())
        for sql in statements:
            _run_statement(cluster, change, sql)
        for table in listed.keys() & change.map.schema.tables.keys() - start.schema.tables.keys():
            if not change.map.schema.tables[table].distributed:
                raise AdminError(f"table {table} needs its shard key {listed[table]}, and must be empty when it gets it")
        for server in servers:
            server.run(t"SET CONSTRAINTS ALL IMMEDIATE")  # a deferred violation must surface before any shard commits
        return record(cluster, change, _digest(name, script)), change

    cluster.map, change = with_short_locks(servers, apply)
    if cluster.map.fencing:
        refresh_routers(cluster)
    return [text for severity, text in change.notices if severity == "NOTICE"]


def _run_statement(cluster: Cluster, change: SchemaChange, sql: bytes) -> None:
    home, *others = cluster.servers()
    tree = parse(sql)
    node = tree.stmts[0].stmt
    kind = step_kind(sql, change.map)
    if node.HasField("do_stmt") and redirect_setval(node, change.map.schema):
        sql = deparse(tree)
    if kind == "schema":
        cluster.run(change.apply(sql))
        return
    cluster.run(change.begin_statement())
    statement = verbatim(sql.decode())
    repeated = [statement] if kind == "data" else []
    if kind == "data":
        for server in (home, *others):
            if others:  # a trigger would write to this shard's copy of a reference table alone
                server.run(t"SET LOCAL pilotfish.reference_writes = apply")
            server.run(statement)
            server.run(t"SET LOCAL pilotfish.reference_writes = ''")
    else:
        home.run(reference_tables.START_CAPTURE)
        home.run(statement)
        changes = home.text(reference_tables.TAKE_CHANGES)
        cluster.run(reference_tables.replicate(changes, home.name, [server.name for server in others], repeated))
        _repeat_setval(home, others)
    for step in repeated:
        change.log(step, kind="data")
    if kind_of(node) == "truncate_stmt":
        cluster.run(change.skip_stored_ids(words_of(sql.decode())))


def _repeat_setval(home: Server, others: list[Server]) -> None:
    if calls := home.text(t"SELECT current_setting('pilotfish.setval', true)"):
        for server in others:
            server.run(verbatim(calls.decode()))
        home.run(t"SET LOCAL pilotfish.setval = ''")


def record(cluster: Cluster, change: SchemaChange, digest: str = "", **changes: object) -> ShardMap:
    """Log a change and store the next map on every shard, in the caller's transactions."""
    old, new = cluster.map.schema, change.map.schema
    # A later table of the same name may be distributed differently, so no router may keep a plan for a dropped one.
    dropped = bool(old.tables.keys() - new.tables.keys())
    schema = replace(new, version=old.version + 1, last_drop=old.version + 1 if dropped else old.last_drop)
    updated = cluster.next_map(**{"schema": schema, "fencing": dropped or cluster.map.fencing, **changes})
    for server in cluster.servers():
        log_entry(server, schema.version, digest, msgspec.json.encode(change.steps).decode())
        server.store_map(updated, notify=server.name == updated.home)  # the others may have to prepare
        server.run(UPDATE_GUARDS)
    return updated


def log_entry(server: Server, number: int, digest: str, document: str) -> None:
    server.run(t"INSERT INTO pilotfish.migrations VALUES ({number}, {digest}, {document})")
