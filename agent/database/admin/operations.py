"""The operations behind `pilotfish database`. Each takes an exclusive `Cluster`, and can be repeated after a crash."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from time import time

from msgspec.structs import replace

from agent.database.admin import installation, layout, migrations, new_shard, prepared, replay
from agent.database.admin.cluster import FAILURES, AdminError, Cluster, Relation, Server, with_short_locks
from agent.database.admin.fence import refresh_routers
from agent.database.admin.inspection import USER_RELATIONS, check_new_shard, check_rows_are_valid
from agent.database.admin.moves import Mover, Progress, clean_up, preflight
from agent.database.config import DatabaseConfig
from agent.database.migrations import migrate_functions, migrate_schema
from agent.database.sql.placement import assign, moves_to
from agent.database.sql.quoting import identifiers
from agent.database.sql.shard_map import INTERNAL_SCHEMAS, Move, Shard, ShardMap


def recover(cluster: Cluster) -> None:
    """Finish interrupted commits, migrate outdated shards, and remove the remains of an interrupted move."""
    cluster.require_initialized()
    prepared.finish_all(cluster)
    migrate_functions(cluster)
    for server in cluster.servers():
        stored = server.stored_map()
        if stored is not None:
            cluster.stored[server.name] = stored
    for server in cluster.servers():
        replay.catch_up(cluster, server)
    installation.share_secret(cluster[cluster.map.home], cluster.servers())
    migrate_schema(cluster)
    if cluster.map.distributing or cluster.map.adding:
        cluster.publish(distributing=(), adding=False)
    if cluster.map.step:
        clean_up(cluster)
    elif cluster.map.fencing:
        refresh_routers(cluster)
    elif cluster.map.version == 1:
        cluster.publish()  # records that `init` has reached every shard


def require_settled(cluster: Cluster) -> None:
    recover(cluster)
    if cluster.map.moves:
        raise AdminError("moves are pending; run `pilotfish database resume` or `pilotfish database abort`")
    if cluster.map.importing:
        raise AdminError("an import has not finished; run `pilotfish database import` again")


def init(cluster: Cluster, script: str, buckets: int) -> None:
    if not cluster.map.id:
        cluster.map = migrations.first_map(cluster, buckets)
        migrations.migrate(cluster, "", script)
    elif not migrations.is_applied(cluster, "", script):
        raise AdminError("the shards already have a different schema; change it with `pilotfish database migrate`")
    recover(cluster)


def migrate(cluster: Cluster, name: str, script: str, note: Callable[[str], None] = lambda text: None) -> bool:
    """Returns False if a script with this name and text was applied before."""
    require_settled(cluster)
    if migrations.is_applied(cluster, name, script):
        return False
    for text in migrations.migrate(cluster, name, script):
        note(text)
    return True


def _checked(cluster: Cluster, owners: tuple[str, ...]) -> tuple[Move, ...]:
    moves = moves_to(cluster.map, owners)
    for source, target in sorted({(move.source, move.target) for move in moves}):
        preflight(cluster[source], cluster[target])
    for move in moves:
        check_rows_are_valid(cluster[move.source], layout.partitions(cluster.map, move.buckets))
    return moves


def _is_provisioned(cluster: Cluster, shard: str) -> bool:
    """Whether an interrupted `add` prepared the shard for the current map."""
    stored, current = cluster.stored.get(shard), cluster.map
    expected = (0, current.schema.version, current.owners, current.shards_created + 1)
    return stored is not None and (stored.version, stored.schema.version, stored.owners, stored.shards_created) == expected


def plan_add(cluster: Cluster, shard: str) -> tuple[Move, ...]:
    if shard not in cluster.map.shards:
        if cluster.map.shards_created >= layout.SEQUENCE_STRIDE:
            raise AdminError(f"a database can have at most {layout.SEQUENCE_STRIDE} shards, including drained ones")
        if not _is_provisioned(cluster, shard):
            check_new_shard(cluster[shard], cluster[cluster.map.home])
        references = [Relation(name) for name, table in cluster.map.schema.tables.items() if table.reference]
        check_rows_are_valid(cluster[cluster.map.home], references)
    shards = {*cluster.map.owners, shard}
    if len(shards) > len(cluster.map.owners):
        raise AdminError("there are more shards than buckets")
    return _checked(cluster, assign(cluster.map.owners, shards))


def start_add(cluster: Cluster, shard: str, moves: tuple[Move, ...]) -> None:
    old = cluster.map
    if shard in old.shards:
        cluster.publish(moves=moves, shards=old.shards | {shard: replace(old.shards[shard], draining=False)})
        return
    if any(table.reference for table in old.schema.tables.values()):
        cluster.publish(adding=True)
        refresh_routers(cluster)
    added = Shard(old.shards_created + 1, cluster[shard].url.without_credentials())
    # The new shard commits first, with version 0: it is not a member until another shard lists it.
    grown = replace(old, shards=old.shards | {shard: added}, shards_created=added.number, version=0)
    with_short_locks([cluster[shard]], partial(new_shard.provision, cluster, cluster[shard], grown, _is_provisioned(cluster, shard)))
    _change_members(cluster, replace(grown, version=cluster.map.version + 1, moves=moves))


def _change_members(cluster: Cluster, shard_map: ShardMap) -> None:
    servers = cluster.servers(shard_map.shards)

    def apply() -> None:
        for server in servers:
            server.store_map(shard_map)

    with_short_locks(servers, apply)
    cluster.map = shard_map


def plan_drain(cluster: Cluster, shard: str) -> tuple[Move, ...]:
    remaining = {name for name, member in cluster.map.shards.items() if name != shard and not member.draining}
    if shard not in cluster.map.shards or not remaining:
        raise AdminError(f"cannot drain {shard}: it must be a member, and another shard must remain")
    return _checked(cluster, assign(cluster.map.owners, remaining))


def start_drain(cluster: Cluster, shard: str, moves: tuple[Move, ...]) -> None:
    cluster.publish(moves=moves, shards=cluster.map.shards | {shard: replace(cluster.map.shards[shard], draining=True)})


def plan_move(cluster: Cluster, buckets: list[int], shard: str) -> tuple[Move, ...]:
    owners = cluster.map.owners
    if shard not in cluster.map.shards or cluster.map.shards[shard].draining:
        raise AdminError(f"shard {shard} is not a member; run `pilotfish database add {shard}`")
    if not all(0 <= bucket < len(owners) for bucket in buckets):
        raise AdminError(f"buckets are numbered 0 to {len(owners) - 1}")
    return _checked(cluster, tuple(shard if bucket in buckets else owner for bucket, owner in enumerate(owners)))


def start_moves(cluster: Cluster, moves: tuple[Move, ...]) -> None:
    for move in moves:
        preflight(cluster[move.source], cluster[move.target])
    cluster.publish(moves=moves, rebalanced_at=time())


def run_pending(cluster: Cluster, progress: Progress) -> None:
    """Run the pending moves, then remove the shards that they drained."""
    while cluster.map.moves:
        Mover(cluster, progress).run()
    for name, shard in cluster.map.shards.items():
        if shard.draining and name != cluster.map.home and name not in cluster.map.owners:
            _remove(cluster, cluster[name])


def _remove(cluster: Cluster, server: Server) -> None:
    remaining = {name: shard for name, shard in cluster.map.shards.items() if name != server.name}
    _change_members(cluster, cluster.next_map(shards=remaining))
    refresh_routers(cluster)  # none may still write its reference tables
    _uninstall(cluster, server)


def _uninstall(cluster: Cluster, server: Server) -> None:
    """Drop Pilotfish's objects and the empty or copied tables from a database that is not a member."""
    stored = server.stored_map()
    if stored is None or server.name in cluster.map.shards:
        return
    if server.run(t"SELECT 1 FROM pg_tables WHERE schemaname = 'pilotfish_data'") or server.name == stored.home:
        raise AdminError(f"shard {server.name} is not in the map but holds data; check that the other shards are current")

    def drop() -> None:
        server.run(t"DROP SCHEMA IF EXISTS {identifiers(INTERNAL_SCHEMAS):q} CASCADE")
        kinds = {"v": t"VIEW", "m": t"MATERIALIZED VIEW", "f": t"FOREIGN TABLE"}
        for schema, name, kind in server.run(t"SELECT nspname, relname, relkind FROM {USER_RELATIONS:q}"):
            if name in stored.schema.tables or name in stored.schema.relations:
                server.run(t"DROP {kinds.get(kind, t'TABLE'):q} IF EXISTS {schema:i}.{name:i} CASCADE")

    with_short_locks([server], drop)


def resume(cluster: Cluster, progress: Progress) -> None:
    recover(cluster)
    run_pending(cluster, progress)
    for name in cluster.stored:
        if not _is_provisioned(cluster, name):
            _uninstall(cluster, cluster[name])


def update_addresses(cluster: Cluster) -> None:
    """Store the configured addresses in the map."""
    shards = {name: replace(shard, url=cluster[name].url.without_credentials()) for name, shard in cluster.map.shards.items()}
    _change_members(cluster, cluster.next_map(shards=shards))


def abort(cluster: Cluster) -> None:
    """Cancel the pending moves. Completed moves stay."""
    recover(cluster)
    shards = {}
    for name, shard in cluster.map.shards.items():
        is_drained = shard.draining and name not in cluster.map.owners
        shards[name] = replace(shard, draining=is_drained)
    cluster.publish(moves=(), shards=shards)


def recover_after_failure(config: DatabaseConfig) -> None:
    """Try not to leave a replication slot, which retains WAL. The map is reread, because a failed commit may have succeeded."""
    with suppress(*FAILURES), Cluster(config) as cluster:
        recover(cluster)
