"""Moves buckets by logical replication.

The commit point is one transaction on the source, which retires its partitions and stores the new map. Recovery never continues a
half-finished move: `clean_up` removes whatever the map does not assign, and an uncommitted move starts again.

1. Prepare: pause once, so that every router knows of the move. Attach empty partitions on the target, and create the publication,
   slot and subscription.
2. Copy: wait for the initial copy.
3. Verify: pause until a marker row has replicated, take a snapshot on both sides, resume, and compare checksums.
4. Switch: pause and wait for a marker again. Retire the source's partitions, advance the target's sequences past the source's, and
   store the new map.
5. Clean up: drop the subscription, slots, publication and retired partitions.

From prepare to clean up, two shards have the moving buckets, so a statement without a key gets a condition that keeps only the
owner's rows.
"""

import secrets
import time
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from string.templatelib import Template
from typing import Final

import psycopg
from msgspec.structs import replace

from agent.database.admin import layout, triggers
from agent.database.admin.cluster import AdminError, Cluster, Relation, Server, conninfo, transactions, with_short_locks
from agent.database.admin.fence import refresh_routers, run_fenced, wait_briefly
from agent.database.admin.inspection import check_rows_are_valid
from agent.database.postgres.url import ServerUrl
from agent.database.sql.quoting import identifiers, joined
from agent.database.sql.shard_map import DATA_SCHEMA, Move, ShardMap, Table, partition_name

Progress = Callable[[Move, str], None]
"""Called before each step of a move, and with "done"."""
_RETIRED_SCHEMA: Final = "pilotfish_retired"
_SUBSCRIPTION_OPTIONS: Final = t"create_slot = false, synchronous_commit = on, streaming = off, disable_on_error = true"
_MAY_REPLICATE: Final = t"""EXISTS (SELECT FROM pg_roles WHERE CASE rolname WHEN current_user THEN rolsuper OR rolreplication
    WHEN 'rds_replication' THEN pg_has_role(oid, 'USAGE') WHEN 'neon_superuser' THEN pg_has_role(oid, 'USAGE') END)"""
_RELEASE_PARTITIONS: Final = t"SELECT pilotfish.release_moving_partitions()"
_STALL_S: Final = 60.0
_PAUSED_COPY_BYTES_MAX: Final = 32 * 1024 * 1024


def _replication_name(shard_map: ShardMap) -> str:
    """Of the publication, slot and subscription."""
    return f"pilotfish_{shard_map.id}"


def preflight(source: Server, target: Server) -> None:
    def free(setting: str, used: Template) -> Template:
        return t"current_setting({setting})::int - (SELECT count(*) FROM {used:q})"

    checks = (
        (source, "wal_level = logical", t"current_setting('wal_level') = 'logical'"),
        (source, "a login with the REPLICATION attribute (on RDS, the role rds_replication)", _MAY_REPLICATE),
        (source, "3 free replication slots", free("max_replication_slots", t"pg_replication_slots") + t" >= 3"),
        (source, "3 free WAL senders", free("max_wal_senders", t"pg_stat_replication") + t" >= 3"),
        (target, "2 free replication workers", free("max_logical_replication_workers", t"pg_stat_subscription WHERE pid > 0") + t" >= 2"),
    )
    problems = []
    for server, need, test in checks:
        if not server.value(t"SELECT {test:q}"):
            problems.append(f"shard {server.name} needs {need}")
    if problems:
        raise AdminError("\n".join(problems))


def _subscription_urls(url: ServerUrl) -> list[ServerUrl]:
    """The ways in which the target's server tries to reach the source.

    It would read the URL's files from its own disk, where a managed service has none. Without them, SCRAM with channel binding still
    authenticates the source: only a server that knows the password can complete it on this TLS connection.
    """
    if not (url.sslrootcert or url.sslcert or url.sslmode.startswith("verify")):
        return [url]
    return [url, url._replace(sslmode="require", channel_binding="require", sslrootcert="", sslcert="", sslkey="")]


def _cannot_replicate(table: Table, shard_map: ShardMap) -> bool:
    """PostgreSQL 18 refuses to update a published table whose rows are identified by all columns, if some of them are generated."""
    return shard_map.schema.server_version >= 18 and bool(table.generated) and not table.primary_key


def _hide_unless_owned(server: Server, partition: Relation) -> None:
    """Keep the foreign keys to reference tables away from a partition while its shard does not own it. See `sql/moves.sql`."""
    if with_short_locks([server], partial(server.value, t"SELECT pilotfish.hide_unless_owned({str(partition)})")):
        server.run(t'ALTER TABLE {partition:i} VALIDATE CONSTRAINT "!pilotfish moving"')


class Mover:
    """Runs the first pending move."""

    def __init__(self, cluster: Cluster, progress: Progress) -> None:
        self._cluster = cluster
        self._move = move = cluster.map.moves[0]
        self._progress = partial(progress, move)
        self._source, self._target = cluster[move.source], cluster[move.target]
        self._name = _replication_name(cluster.map)
        self._partitions: dict[Relation, Table] = {}
        self._copied_in_pause: list[Relation] = []
        for name in layout.sharded_tables(cluster.map):
            table = cluster.map.schema.tables[name]
            for bucket in move.buckets:
                self._partitions[layout.partition(name, bucket)] = table
                if _cannot_replicate(table, cluster.map):
                    self._copied_in_pause.append(layout.partition(name, bucket))
        self._replicated = [name for name in self._partitions if name not in self._copied_in_pause]

    def run(self) -> None:
        cluster = self._cluster
        preflight(self._source, self._target)
        self._check_paused_copy()
        check_rows_are_valid(self._source, self._partitions)
        cluster.map = replace(cluster.map, step="prepare")
        refresh_routers(cluster)  # from now on, statements for all shards skip the target's copy
        self._progress("prepare")
        self._subscribe()
        self._begin_step("copy")
        syncing = t"""SELECT 1 FROM pg_subscription_rel JOIN pg_subscription s ON s.oid = srsubid
            WHERE subname = {self._name} AND srsubstate <> 'r'"""
        self._await_replication(lambda: not self._target.run(syncing))
        for name in self._partitions:
            self._target.run(t"ANALYZE {name:i}")
        self._begin_step("verify", fencing=True)
        pause_s = self._verify()
        self._begin_step("switch", fencing=True)
        pause_s = max(pause_s, self._switch())
        self._begin_step("clean up", last_pause_s=round(pause_s, 4))
        clean_up(cluster)
        self._progress("done")

    def _check_paused_copy(self) -> None:
        names = list(map(str, self._copied_in_pause))
        sizes = dict(self._source.run(t"SELECT name, pg_table_size(name) FROM unnest({names}::text[]) name"))
        if sum(sizes.values()) > _PAUSED_COPY_BYTES_MAX:
            largest = max(sizes, key=sizes.__getitem__)
            raise AdminError(
                f"{largest} has generated columns and no primary key, so it is copied during a pause, for which it is too large; "
                "run `pilotfish database abort`, and give its table a primary key"
            )

    def _copy_in_pause(self) -> None:
        """Copy the partitions that cannot be replicated. That commits before the switch does."""
        if not self._copied_in_pause:
            return
        with (
            closing(Server(self._target.name, self._target.url)) as target,
            transactions([target], lock_timeout_s=1),
            triggers.suspended(target, self._copied_in_pause),
        ):
            for name in self._copied_in_pause:
                table = self._partitions[name]
                target.run(t"DELETE FROM {name:i}")
                target.copy_rows(self._source, t"{name:i}", name, table)
                if target.checksum(name, table) != self._source.checksum(name, table):
                    raise AdminError(f"verification failed: {name} differs between shards {self._source.name} and {target.name}")

    def _begin_step(self, step: str, fencing: bool = False, **changes: object) -> None:
        self._cluster.publish(step=step, fencing=fencing, **changes)
        self._progress(step)

    def _attach_partitions(self, bucket: int) -> None:
        layout.lock_for_partitions(self._target, dropping=False)
        layout.create_partitions(self._target, self._cluster.map, [bucket])

    def _subscribe(self) -> None:
        source, target, name = self._source, self._target, self._name
        for bucket in self._move.buckets:
            with_short_locks([target], partial(self._attach_partitions, bucket))
        for partition in self._partitions:
            _hide_unless_owned(source, partition)
            _hide_unless_owned(target, partition)
            with_short_locks([target], partial(target.run, t"SELECT pilotfish.protect_copy({str(partition)})"))
        published = identifiers([Relation("markers", "pilotfish"), *self._replicated])
        source.run(t"CREATE PUBLICATION {name:i} FOR TABLE {published:q}")
        # Creating the slot inside CREATE SUBSCRIPTION would hang if both shards share a server.
        source.run(t"SELECT pg_create_logical_replication_slot({self._name}, 'pgoutput')")
        failures = []
        for url in _subscription_urls(source.url):
            try:
                target.run(
                    t"CREATE SUBSCRIPTION {name:i} CONNECTION {conninfo(url):l} PUBLICATION {name:i} WITH ({_SUBSCRIPTION_OPTIONS:q})"
                )
                return
            except psycopg.errors.ConnectionFailure as error:
                failures.append(error.diag.message_primary or "")
        raise AdminError("\n".join([f"the server of shard {target.name} cannot connect to shard {source.name}:", *failures]))

    def _await_replication(self, condition: Callable[[], object]) -> None:
        state = t"SELECT subenabled, EXISTS (SELECT FROM pg_stat_subscription WHERE subid = s.oid AND pid > 0) FROM pg_subscription s"
        running_at, delay_s = time.monotonic(), 0.002
        while not condition():
            self._send_marker()  # idle replication workers advance only once a second
            [(enabled, running)] = self._target.run(t"{state:q} WHERE subname = {self._name}") or [(False, False)]
            running_at = time.monotonic() if running else running_at
            if not enabled or time.monotonic() > running_at + _STALL_S:
                raise AdminError(f"replication to shard {self._target.name} stopped; its server log has the reason")
            time.sleep(delay_s := min(delay_s * 1.2, 0.5))

    def _send_marker(self, source: Server | None = None) -> Callable[[], object]:
        """Returns a test for whether the target has everything that the source has committed so far."""
        marker = secrets.token_hex(16)
        (source or self._source).run(t"SET LOCAL synchronous_commit = local; INSERT INTO pilotfish.markers VALUES ({marker:l})")
        return lambda: self._target.run(t"SELECT 1 FROM pilotfish.markers WHERE id = {marker}")

    def _while_identical(self, work: Callable[[float], None]) -> float:
        """Run `work` during a pause in which the target has caught up. It receives the time that it may wait.

        Returns the length of the pause.
        """
        with closing(Server(self._source.name, self._source.url)) as outside_transaction:

            def paused(wait_s: float) -> None:
                if self._partitions:  # also exclude writers that bypass the routers
                    self._source.run(t"LOCK {identifiers(self._partitions):q} IN SHARE MODE")
                wait_briefly(self._send_marker(outside_transaction), wait_s)
                work(wait_s)

            return run_fenced(self._cluster, paused, self._source.name, lambda: self._await_replication(self._send_marker()))

    def _verify(self) -> float:
        """Take both snapshots during a pause, and compare them afterwards."""
        source, target = self._source, self._target
        with closing(Server(source.name, source.url)) as original, closing(Server(target.name, target.url)) as copy:

            def take_snapshots(wait_s: float) -> None:
                for server in (original, copy):
                    server.run(t"BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")

            pause_s = self._while_identical(take_snapshots)
            self._cluster.publish(fencing=False)
            for name in self._replicated:
                table = self._partitions[name]
                if original.checksum(name, table) != copy.checksum(name, table):
                    raise AdminError(f"verification failed: {name} differs between shards {source.name} and {target.name}")
        return pause_s

    def _switch(self) -> float:
        cluster, move, old = self._cluster, self._move, self._cluster.map
        owners = tuple(move.target if bucket in move.buckets else owner for bucket, owner in enumerate(old.owners))
        switched = cluster.next_map(
            owners=owners,
            shards=old.shards | {move.target: replace(old.shards[move.target], min_version=old.version)},
            moves=old.moves[1:],
            buckets_moved=old.buckets_moved + len(move.buckets),
        )

        def commit(wait_s: float) -> None:
            self._copy_in_pause()
            retirements = [t"ALTER TABLE {name:i} SET SCHEMA {_RETIRED_SCHEMA:i}" for name in self._partitions]
            self._source.run(joined(retirements, t";"))
            self._source.run(t"ALTER PUBLICATION {self._name:i} SET TABLE pilotfish.markers")
            layout.continue_sequences(self._source, self._target)
            for server in cluster.servers():
                server.store_map(switched)
            # The target may miss the commit, so this cannot be part of it. It comes last, because no attempt may follow it.
            with transactions([target], lock_timeout_s=wait_s):
                target.run(_RELEASE_PARTITIONS)
            self._progress("commit")

        with closing(Server(self._target.name, self._target.url)) as target:
            pause_s = self._while_identical(commit)
        cluster.map = switched
        return pause_s


def clean_up(cluster: Cluster) -> None:
    """Remove all replication objects, and the partitions that a shard does not own."""
    name = _replication_name(cluster.map)
    for server in cluster.servers():
        # The slots of the initial copy are named after the subscription's OID, so they must go first.
        query = t"""SELECT format('^pg_%s_sync_[0-9]+_%s$', s.oid, system_identifier) FROM pg_control_system(), pg_subscription s
            JOIN pg_database d ON d.oid = subdbid WHERE subname = {name} AND datname = current_database()"""
        for sync_slots in server.column(query):
            server.run(t"ALTER SUBSCRIPTION {name:i} DISABLE")
            workers = t"SELECT pg_terminate_backend(pid) FROM pg_stat_subscription WHERE subname = {name} AND pid > 0"
            _repeat_while_rows(server, workers)
            _drop_slots(cluster, sync_slots)
            server.run(t"ALTER SUBSCRIPTION {name:i} SET (slot_name = NONE)")
            server.run(t"DROP SUBSCRIPTION {name:i}")
    _drop_slots(cluster, f"^{name}$")
    for server in cluster.servers():
        server.run(t"DROP PUBLICATION IF EXISTS {name:i}; DELETE FROM pilotfish.markers")
        _drop_unowned_partitions(server, cluster.map)
        with_short_locks([server], partial(server.run, _RELEASE_PARTITIONS))
    cluster.publish(step="", fencing=False)


def _repeat_while_rows(server: Server, sql: Template) -> None:
    deadline = time.monotonic() + _STALL_S
    while time.monotonic() < deadline:
        with suppress(psycopg.errors.ObjectInUse, psycopg.errors.UndefinedObject):
            if not server.run(sql):
                return
        time.sleep(0.01)
    raise AdminError(f"replication on shard {server.name} does not stop")


def _drop_slots(cluster: Cluster, pattern: str) -> None:
    drop = t"""SELECT CASE WHEN active THEN pg_terminate_backend(active_pid)::text ELSE pg_drop_replication_slot(slot_name)::text END
        FROM pg_replication_slots WHERE slot_name ~ {pattern} AND database = current_database()"""
    for server in cluster.servers():
        _repeat_while_rows(server, drop)


def _drop_unowned_partitions(server: Server, shard_map: ShardMap) -> None:
    schemas = dict(server.run(t"SELECT tablename, schemaname FROM pg_tables WHERE schemaname IN ({DATA_SCHEMA}, {_RETIRED_SCHEMA})"))
    for bucket, owner in enumerate(shard_map.owners):
        partitions = {}
        for table in layout.sharded_tables(shard_map):
            if schema := schemas.get(partition_name(table, bucket)):
                partitions[Relation(table)] = layout.partition(table, bucket, schema)
        if partitions and owner != server.name:
            with_short_locks([server], partial(_drop_partitions, server, partitions))


def _drop_partitions(server: Server, partitions: dict[Relation, Relation]) -> None:
    """Drop one bucket's partitions, given by parent. Foreign keys between them decide the order."""
    server.run(t"LOCK pilotfish.map")  # waits, on replicas, for reads that started under an older map
    layout.lock_for_partitions(server, dropping=True)
    remaining = dict(partitions)
    while count := len(remaining):
        for parent, name in list(remaining.items()):
            with suppress(psycopg.errors.ForeignKeyViolation), server.connection.transaction():
                server.run(t"ALTER TABLE {parent:i} DETACH PARTITION {name:i}; DROP TABLE {name:i}")
                del remaining[parent]
        if len(remaining) == count:  # the rows refer to each other
            deletions = joined(t"d{number:l} AS (DELETE FROM {name:i})" for number, name in enumerate(remaining.values()))
            with triggers.suspended(server, remaining.values()):
                server.run(t"WITH {deletions:q} SELECT")
            for parent, name in remaining.items():
                server.run(t"ALTER TABLE {parent:i} DETACH PARTITION {name:i}; DROP TABLE {name:i}")
            return
