"""Administrative connections to all shards, and the map that they store."""

import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import cached_property
from string.templatelib import Template
from typing import Any, Final, Self

import msgspec
import psycopg
from psycopg.conninfo import make_conninfo
from psycopg.sql import Identifier

from agent.database.addresses import shard_url
from agent.database.config import DatabaseConfig
from agent.database.postgres.url import ServerUrl
from agent.database.sql.calls import Driver, Procedure
from agent.database.sql.errors import SqlError
from agent.database.sql.quoting import identifiers
from agent.database.sql.shard_map import ShardMap, Table, decode_map
from agent.runtime.libpq import through_mesh

LOCK_CLASS: Final = 1885957222
OPERATOR_LOCK: Final = 1
TURNSTILE_LOCK: Final = 2
FENCE_LOCK: Final = 3
# Fixed output formats make COPY and checksums comparable between servers.
_OPTIONS: Final = (
    "-c search_path=public -c TimeZone=UTC -c DateStyle=ISO -c IntervalStyle=postgres -c extra_float_digits=3 -c bytea_output=hex "
    r"-c default_transaction_isolation=read\ committed -c statement_timeout=0 -c standard_conforming_strings=on -c row_security=off "
    "-c client_encoding=UTF8 -c tcp_keepalives_idle=5 -c tcp_keepalives_interval=1 -c jit=off -c synchronous_commit=on"
)
_LOCK_RETRY_S: Final = 120.0


class AdminError(Exception):
    """An operation cannot proceed. The message tells the operator why."""


class Busy(AdminError):
    """Another process holds the operator lock."""


FAILURES: Final = (AdminError, SqlError, psycopg.Error)


def conninfo(url: ServerUrl) -> str:
    return make_conninfo("", user=url.user or None, password=url.password or None, **url.libpq_options())


def lock_holders(lock: int) -> Template:
    """A FROM clause and its condition: the other connections that hold one of the advisory locks."""
    return t"""pg_locks JOIN pg_stat_activity USING (pid)
        WHERE locktype = 'advisory' AND classid = {LOCK_CLASS} AND objid = {lock} AND objsubid = 2 AND granted
        AND datname = current_database() AND pid <> pg_backend_pid()"""


class Relation(Identifier):
    """A table's qualified name. A template takes it as `{relation:i}`, and `str` gives it as a value of type regclass."""

    def __init__(self, name: str, schema: str = "public") -> None:
        super().__init__(schema, name)

    def __str__(self) -> str:
        return self.as_string()

    def __hash__(self) -> int:
        return hash(str(self))


def _require_template(sql: Template) -> Template:
    if not isinstance(sql, Template):  # psycopg would run a string too
        raise TypeError(f"SQL must be a t-string, not {type(sql).__name__}")
    return sql


class Server:
    """An autocommit connection. It runs only t-strings, in the formats that `sql.quoting` describes."""

    def __init__(self, name: str, url: ServerUrl) -> None:
        self.name = name
        self.url = url
        try:
            self.connection = psycopg.connect(
                through_mesh(conninfo(url)), autocommit=True, prepare_threshold=None, options=_OPTIONS, application_name="pilotfish-admin"
            )
        except psycopg.OperationalError as error:
            raise AdminError(f"cannot connect to {name}: {error}") from None

    def run(self, sql: Template) -> list[tuple[Any, ...]]:
        cursor = self.connection.execute(_require_template(sql))
        return cursor.fetchall() if cursor.description else []

    def column(self, sql: Template) -> list[Any]:
        return [row[0] for row in self.run(sql)]

    def value(self, sql: Template) -> Any:
        return next(iter(self.column(sql)), None)

    def text(self, sql: Template) -> bytes | None:
        """The first value, unconverted. As in the router, the statement's values become literals, and not parameters."""
        result = psycopg.ClientCursor(self.connection).execute(_require_template(sql)).pgresult
        return result.get_value(0, 0) if result is not None and result.ntuples and result.nfields else None

    def may_set(self, name: str, value: str) -> bool:
        """Try a privileged setting. Managed services allow some in ways that has_parameter_privilege does not know."""
        try:
            with self.connection.transaction(force_rollback=True):
                self.run(t"SET LOCAL {name:i} = {value:l}")
        except psycopg.errors.InsufficientPrivilege:
            return False
        return True

    @cached_property
    def may_set_deadlock_timeout(self) -> bool:
        return self.may_set("deadlock_timeout", "20")

    def close(self) -> None:
        self.connection.close()

    def stored_map(self) -> ShardMap | None:
        if not self.value(t"SELECT to_regclass('pilotfish.map')"):
            return None
        [(name, document)] = self.run(t"SELECT shard, document FROM pilotfish.map")
        if name != self.name:
            raise AdminError(f"the address of shard {self.name} leads to shard {name}")
        return decode_map(document)

    def store_map(self, shard_map: ShardMap, notify: bool = True) -> None:
        buckets = shard_map.buckets_of(self.name)
        document = msgspec.json.encode(shard_map).decode()
        self.run(
            t"""INSERT INTO pilotfish.map VALUES ({shard_map.id}, {self.name}, {shard_map.version}, {buckets}, {document})
            ON CONFLICT (shard) DO UPDATE SET version = excluded.version, buckets = excluded.buckets, document = excluded.document
            RETURNING CASE WHEN {notify} THEN pg_notify('pilotfish_map', '') END"""
        )

    def checksum(self, relation: Relation, table: Table) -> tuple[int, int]:
        """The row count and an order-independent sum of row hashes."""
        row = t'ROW({identifiers(table.columns):q})::text COLLATE "C"'
        [(count, total)] = self.run(t"SELECT count(*), coalesce(sum(hashtextextended({row:q}, 0)), 0) FROM {relation:i}")
        return count, int(total)

    def copy_from(self, source: Server, name: str, table: Table, condition: Template = t"true", schema: str = "public") -> None:
        """Append the source's rows of a table. `schema` is that of the source's table."""
        self.copy_rows(source, t"{schema:i}.{name:i} WHERE {condition:q}", Relation(name), table)

    def copy_rows(self, source: Server, from_clause: Template, relation: Relation, table: Table) -> None:
        columns = identifiers(table.stored_columns)
        with (
            source.connection.cursor().copy(t"COPY (SELECT {columns:q} FROM {from_clause:q}) TO STDOUT") as rows,
            self.connection.cursor().copy(t"COPY {relation:i} ({columns:q}) FROM STDIN") as sink,
        ):
            batch = bytearray()
            for row in rows:
                batch += row
                if len(batch) > 65536:
                    sink.write(bytes(batch))
                    batch.clear()
            sink.write(bytes(batch))


@contextmanager
def transactions(servers: Sequence[Server], lock_timeout_s: float) -> Iterator[None]:
    """One transaction per server, committed in the given order. An error rolls back those not yet committed."""
    with ExitStack() as stack:
        for server in reversed(servers):
            stack.enter_context(server.connection.transaction())
            server.run(t"SET LOCAL lock_timeout = {int(lock_timeout_s * 1000):l}")
            # PostgreSQL interrupts a conflicting autovacuum only after deadlock_timeout. Otherwise a later, longer attempt reaches it.
            if server.may_set_deadlock_timeout:
                server.run(t"SET LOCAL deadlock_timeout = 20")
        yield


def with_short_locks[T](servers: Sequence[Server], work: Callable[[], T]) -> T:
    """Run DDL in transactions that give way and retry, because queries queue behind a waiting lock."""
    deadline = time.monotonic() + _LOCK_RETRY_S
    timeout_s = 0.1
    while True:
        try:
            with transactions(servers, timeout_s):
                return work()
        except psycopg.errors.LockNotAvailable, psycopg.errors.DeadlockDetected:
            if time.monotonic() > deadline:
                raise AdminError("long transactions keep a table locked; end them and try again") from None
            time.sleep(2 * timeout_s)
            timeout_s = min(timeout_s * 1.2, 2.0)


class Cluster:
    """A context manager. With `exclusive`, it needs every shard and holds the operator lock on each.

    The lock belongs to the connection that does the work, so a process that loses it can change nothing more on that shard.
    """

    def __init__(self, config: DatabaseConfig, exclusive: bool = True, preempt: bool = False) -> None:
        self.config = config
        self.map = ShardMap()
        self.stored: dict[str, ShardMap] = {}
        """Each shard's map when it was last read."""
        self.connected: dict[str, Server] = {}
        self._unreachable: dict[str, AdminError] = {}
        self._exclusive = exclusive
        self._preempt = preempt

    def __enter__(self) -> Self:
        try:
            while names := {*self.config.shards, *self.map.shards} - {*self.connected, *self._unreachable}:
                self._connect(min(names))
            if self._exclusive or not self.map.id:
                self.servers(self.map.shards or self.config.shards)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *exception: object) -> None:
        for server in self.connected.values():
            server.close()

    def _connect(self, name: str) -> None:
        try:
            server = self.connected[name] = Server(name, shard_url(self.config, self.map, name))
        except AdminError as error:
            self._unreachable[name] = error
            return
        if self._exclusive:
            if self._preempt:
                server.run(t"SELECT pg_terminate_backend(pid) FROM {lock_holders(OPERATOR_LOCK):q}")
            try:
                server.run(t"SET LOCAL lock_timeout = '5s'; SELECT pg_advisory_lock({LOCK_CLASS:l}, {OPERATOR_LOCK:l})")
            except psycopg.errors.LockNotAvailable:
                raise Busy("another operation is running; see `pilotfish database status`") from None
        if (stored := server.stored_map()) is not None:
            if self.map.id not in ("", stored.id):
                raise AdminError(f"shard {name} belongs to a different sharded database")
            self.stored[name] = stored
            self.map = max(self.map, stored, key=lambda shard_map: shard_map.version)

    def __getitem__(self, name: str) -> Server:
        if name not in self.connected:
            raise self._unreachable.get(name) or AdminError(f"shard {name} is not in database.shards")
        return self.connected[name]

    def servers(self, names: Iterable[str] | None = None, first: str = "") -> list[Server]:
        """By default all shards in the map, starting with the home shard."""
        first = first or self.map.home
        ordered = sorted(names or self.map.shards, key=lambda name: name != first)
        return [self[name] for name in ordered]

    def run[T](self, procedure: Procedure[T]) -> T:
        driver = Driver(procedure)
        for call in driver:
            driver.value = self[call.shard].text(call.sql)
        return driver.result

    def require_initialized(self) -> None:
        if not self.map.id:
            raise AdminError("the shards are not initialized; run `pilotfish database init`")

    def next_map(self, **changes: object) -> ShardMap:
        return msgspec.structs.replace(self.map, version=self.map.version + 1, **changes)

    def publish(self, **changes: object) -> None:
        self.map = self.next_map(**changes)
        for server in self.servers():
            server.store_map(self.map)
