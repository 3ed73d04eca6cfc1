"""The shared engine: a region's agents use one PostgreSQL schema and act as a single replica.

Through a pooler, nothing here outlives a transaction on the server, so applications can share that pooler.
"""

import logging
import re
import time
from collections import deque
from collections.abc import Callable
from contextlib import nullcontext
from functools import lru_cache
from itertools import count
from pathlib import Path
from typing import ClassVar, Final

import psycopg
from msgspec.json import encode
from psycopg.conninfo import conninfo_to_dict, make_conninfo
from psycopg.pq import DiagnosticField, ExecStatus, Format
from psycopg.pq.abc import PGconn, PGresult

from agent.core.backoff import Backoff
from agent.documents.storage.batches import Lookup, Rows
from agent.documents.storage.database import (
    ConfigurationError,
    Database,
    FencedError,
    FormatChangedError,
    ReadOnlyError,
    RejectedError,
    Row,
    StorageError,
)
from agent.documents.storage.postgres_functions import FENCED, FUNCTIONS
from agent.documents.storage.watchdog import WatchedSocket
from agent.runtime.libpq import through_mesh
from agent.runtime.resolver import RESOLVER, is_name

NAMESPACE: Final = "pilotfish_documents"
WRITE_LOCK: Final = int.from_bytes(b"pfdocs")
PREPARE_AFTER: Final = 5
DEFERRED_MAX: Final = 1000
DEADLINE_S: Final = 4.0
"""A batch's statement that takes longer is taken to hang. The deadline doubles after each miss, in case the server is only slow."""
PATIENT_DEADLINE_S: Final = 60.0
CONNECTION_DEFAULTS: Final = {
    "connect_timeout": "3",
    "tcp_user_timeout": "10000",
    "keepalives_idle": "5",
    "application_name": NAMESPACE,
    "target_session_attrs": "read-write",
}
TRANSACTION_SETUP: Final = """
SELECT set_config('statement_timeout', '30s', true), set_config('idle_in_transaction_session_timeout', ?, true),
    CASE current_setting('synchronous_commit') WHEN 'off' THEN set_config('synchronous_commit', 'on', true) END
"""
"""The idle timeout releases the locks of a frozen agent."""
_VACUUM_OFTEN: Final = "autovacuum_vacuum_scale_factor = 0.02"
VACUUM_SETTINGS: Final = {
    "positions": "autovacuum_vacuum_cost_delay = 0, vacuum_truncate = off",
    "partition_documents": _VACUUM_OFTEN,
    "partition_entries": _VACUUM_OFTEN,
    "partition_terms": _VACUUM_OFTEN,
    "partition_changes": "autovacuum_vacuum_scale_factor = 0.05",
}
"""Writes keep replacing a few rows of large tables, whose dead versions would by default stay until they are a fifth of the table.
Every batch reads `positions`, so its vacuum must neither pause nor lock it."""
_SET_UNLESS_BUSY: Final = """
DO $$ BEGIN
    LOCK TABLE @{0} IN SHARE UPDATE EXCLUSIVE MODE NOWAIT;
    ALTER TABLE @{0} SET ({1});
EXCEPTION WHEN lock_not_available OR insufficient_privilege THEN NULL;
END $$
"""
_NOT_PREPARED: Final = b"26000"
_READ: Final = "SELECT * FROM @read_batch(?::float8, ?::jsonb)"
_WRITE: Final = "SELECT @write_batch(?::float8, ?::jsonb)"
_WRITE_WITH_TERMS: Final = f"{_WRITE}, @write_terms(?::jsonb)"
_REFUSAL: Final = re.compile(r"authentication failed|no password supplied|FATAL: .* does not exist")
"""libpq gives no SQLSTATE for a failed connection."""

logging.getLogger("psycopg").addHandler(logging.NullHandler())  # its warnings repeat errors that are raised, outside the log's format
_KEYWORD_FORM = re.compile(r"(^|\s)(host|hostaddr|dbname)\s*=")
"""Tells a connection string such as `host=db user=app password=…` from a password."""
_LISTS = ("host", "hostaddr", "port")


class Hosts:
    """Where and how to connect to one PostgreSQL database: its hosts in the order worth trying, and the current credentials.

    All connections to a database share this, so that only the first waits for a frozen primary. Any thread may use it.
    """

    def __init__(self, dsn: str, password_file: str = "") -> None:
        self._password_file = password_file
        self._dsns = _split(dsn)
        self._first = 0

    def in_order(self) -> list[tuple[int, str]]:
        """Each host's number, and a connection string for it alone. Blocks, and raises ConfigurationError."""
        credentials = _read_credentials(self._password_file) if self._password_file else {}
        numbered = [(host, make_conninfo(dsn, **credentials)) for host, dsn in enumerate(self._dsns)]
        first = self._first
        return numbered[first:] + numbered[:first]

    def prefer(self, host: int) -> None:
        self._first = host

    def avoid(self, host: int) -> None:
        """Try this host last."""
        if self._first == host:
            self._first = (host + 1) % len(self._dsns)


def with_addresses(dsn: str) -> str:
    """Add the addresses of a single host name, so that a DNS outage does not prevent a reconnection. Blocks, and raises OSError."""
    options = conninfo_to_dict(dsn)
    host = str(options.get("host") or "")
    if options.get("hostaddr") or host[:1] in ("", "@") or "," in host or not is_name(host):
        return dsn
    addresses = RESOLVER.lookup_blocking(host, 0)
    return make_conninfo(dsn, host=",".join([host] * len(addresses)), hostaddr=",".join(addresses))


def _read_credentials(path: str) -> dict[str, str]:
    try:
        text = Path(path).read_text(encoding="utf-8-sig").strip()
    except (OSError, UnicodeDecodeError) as error:
        raise ConfigurationError(f"documents.password_file cannot be read: {error}") from None
    if not text.startswith(("postgresql://", "postgres://")) and not _KEYWORD_FORM.search(text):
        return {"password": text}
    try:
        options = conninfo_to_dict(text)
    except psycopg.Error:  # its message may quote the password
        raise ConfigurationError(f"documents.password_file: {path} holds a malformed URL") from None
    return {name: str(options[name]) for name in ("user", "password") if name in options}


def _split(dsn: str) -> list[str]:
    options = conninfo_to_dict(dsn)
    lists = {name: str(options[name]).split(",") for name in _LISTS if name in options}
    count = max(map(len, lists.values()), default=1)
    if len(lists.get("port", ())) == 1:
        lists["port"] *= count
    if count == 1 or any(len(values) != count for values in lists.values()):
        return [dsn]  # libpq reports lists of different lengths
    hosts = [{name: values[index] for name, values in lists.items()} for index in range(count)]
    return [make_conninfo(dsn, **host) for host in hosts]


def with_defaults(dsn: str) -> str:
    """Complete a connection string with the store's defaults. Raises ValueError, without quoting the password."""
    try:
        return make_conninfo("", **{**CONNECTION_DEFAULTS, **conninfo_to_dict(dsn)})
    except psycopg.Error:
        raise ValueError("expected a connection string such as postgresql://user@host/database") from None


@lru_cache(maxsize=1024)
def _translate(statement: str) -> str:
    return statement.replace("?", "%s").replace("@", f"{NAMESPACE}.")


@lru_cache(maxsize=4)
def _numbered(statement: str) -> bytes:
    """With libpq's placeholders."""
    numbers = count(1)
    return re.sub("%s", lambda _: f"${next(numbers)}", _translate(statement)).encode()


def _integer(value: bytes | None) -> int:
    return int.from_bytes(value or b"")


def _may_prepare(statement: str) -> bool | None:
    """A partition's rarer statements come in 32 variants, and a plan made for an empty table would keep scanning it."""
    return False if "@partition_" in statement else None


def _storage_error(error: psycopg.Error) -> StorageError:
    if error.sqlstate == FENCED:
        return FencedError()
    if isinstance(error, psycopg.errors.ReadOnlySqlTransaction):
        return ReadOnlyError(f"PostgreSQL: {error}")
    if isinstance(error, psycopg.DataError | psycopg.IntegrityError | psycopg.errors.ProgramLimitExceeded):
        return RejectedError(f"PostgreSQL: {error}")
    if isinstance(error, psycopg.errors.InsufficientPrivilege):
        return ConfigurationError(f"PostgreSQL: {error}; the role must own the schema {NAMESPACE}, or be able to create it")
    if isinstance(error, psycopg.errors.UndefinedColumn | psycopg.errors.UndefinedTable):
        return FormatChangedError(f"PostgreSQL: {error}")
    return StorageError(f"PostgreSQL: {error}", full=isinstance(error, psycopg.errors.DiskFull))


class DirectCalls:
    """Runs a batch's two statements directly on libpq, outside transactions. Parameters are text, and results binary.

    A cursor's call costs more CPU than a small batch itself, and takes the interpreter lock back several times while it waits.
    """

    def __init__(self, connection: PGconn, *, may_prepare: bool) -> None:
        self._connection = connection
        self._may_prepare = may_prepare
        self._names: dict[bytes, bytes] = {}

    def run(self, statement: bytes, *parameters: bytes) -> PGresult:
        """Run a statement, as a prepared one if the connection allows that. Raises psycopg.Error."""
        if not self._may_prepare:
            return _checked(self._connection.exec_params(statement, parameters, result_format=Format.BINARY))
        result = self._run_prepared(statement, parameters)
        if result.error_field(DiagnosticField.SQLSTATE) == _NOT_PREPARED:  # psycopg deallocates all statements after a DROP
            self._names.clear()
            result = self._run_prepared(statement, parameters)
        return _checked(result)

    def _run_prepared(self, statement: bytes, parameters: tuple[bytes, ...]) -> PGresult:
        name = self._names.get(statement)
        if name is None:
            name = b"pilotfish_%d" % len(self._names)
            _checked(self._connection.prepare(name, statement))
            self._names[statement] = name
        return self._connection.exec_prepared(name, parameters, result_format=Format.BINARY)


def _checked(result: PGresult) -> PGresult:
    if result.status == ExecStatus.TUPLES_OK or result.status == ExecStatus.COMMAND_OK:
        return result
    raise psycopg.errors.error_from_result(result)


class PostgresDatabase(Database):
    """One blocking connection to PostgreSQL.

    `connect` tries the URL's hosts in turn. Statements without a result can be deferred, and go out in one pipeline with the next query.
    Every call has a deadline, after which the host is avoided and the deadline grows.
    """

    engine = "postgres"
    shared = True
    column_types: ClassVar = {"text": 'TEXT COLLATE "C"', "blob": "BYTEA"}

    def __init__(self, dsn: str | Hosts, password_file: str = "") -> None:
        super().__init__()
        self.hosts = Hosts(with_defaults(dsn), password_file) if isinstance(dsn, str) else dsn
        self._host = 0
        self._socket: WatchedSocket | None = None
        self._deadline = Backoff(DEADLINE_S, PATIENT_DEADLINE_S)
        self._missed_at = 0.0
        self._cursor: psycopg.Cursor[Row] | None = None
        self._calls: DirectCalls | None = None
        self._deferred: list[tuple[str, Row]] = []

    def connect(self) -> None:
        self.close()
        self.waiting_since = time.monotonic()
        try:
            connection = self._connect_to_any()
        finally:
            self.waiting_since = None
        self._socket = WatchedSocket(connection.fileno())
        self._cursor = connection.cursor(binary=True)
        times = "extract(epoch FROM pg_postmaster_start_time())::float8, extract(epoch FROM clock_timestamp())::float8"
        is_read_only = "current_setting('transaction_read_only')::bool"
        ((self.started, now, backend, self.is_read_only),) = self.query(f"SELECT {times}, pg_backend_pid(), {is_read_only}")
        is_direct = backend == connection.info.backend_pid  # a pooler reports an ID of its own
        if is_direct:
            connection.prepare_threshold = PREPARE_AFTER
        self._calls = DirectCalls(connection.pgconn, may_prepare=is_direct)
        self._clock_offset = now - time.monotonic()

    def _connect_to_any(self) -> psycopg.Connection[Row]:
        failures = []
        candidates = deque(self.hosts.in_order())
        while candidates:
            host, dsn = candidates.popleft()
            try:
                target = with_addresses(through_mesh(dsn))
                connection = psycopg.connect(target, autocommit=True, client_encoding="utf8", prepare_threshold=None)
            except OSError as error:
                failures.append(f"failed to resolve host {conninfo_to_dict(dsn).get('host')!r}: {error}")
                continue
            except psycopg.Error as error:
                failures.append(str(error))
                if "session is read-only" in str(error):  # if no host can write, a primary still serves current reads
                    candidates.append((host, make_conninfo(dsn, target_session_attrs="primary")))
                continue
            self._host = host
            self.hosts.prefer(host)
            return connection
        detail = "; ".join(failures)
        kind = ConfigurationError if _REFUSAL.search(detail) else StorageError
        raise kind(f"PostgreSQL: {detail}")

    def open(self) -> str:
        self.connect()
        history = self._history()
        self.begin(write=True)
        self.execute(f"SELECT pg_advisory_xact_lock({WRITE_LOCK})")
        if not self.query("SELECT 1 FROM pg_namespace WHERE nspname = ?", NAMESPACE):
            self.execute(f"CREATE SCHEMA {NAMESPACE}")
        return history

    def _history(self) -> str:
        """Failover and point-in-time recovery change the timeline. Where a managed service hides it, every restart counts as a change."""
        try:
            (row,) = self.query("SELECT system_identifier, left(pg_walfile_name(pg_current_wal_lsn()), 8) FROM pg_control_system()")
        except StorageError:
            self.query("SELECT 1")  # raises if the connection was the cause
            return f"started:{self.started}"
        return ":".join(map(str, row))

    def locate(self, history: str) -> str:
        """Restoring a dump changes the system or the table's OID."""
        return "{}:{}".format(history, *self.query("SELECT '@replica'::regclass::oid")[0])

    def has_table(self, name: str) -> bool:
        return bool(self.query("SELECT 1 FROM pg_tables WHERE schemaname = ? AND tablename = ?", NAMESPACE, name))

    def has_index(self, name: str) -> bool:
        return bool(self.query("SELECT 1 FROM pg_index WHERE indexrelid = to_regclass(?) AND indisvalid", f"{NAMESPACE}.{name}"))

    def create_partitioned(self) -> None:
        super().create_partitioned()
        select = "SELECT proname::text FROM pg_proc JOIN pg_namespace n ON n.oid = pronamespace WHERE nspname = ?"
        for name in FUNCTIONS.keys() - {name for (name,) in self.query(select, NAMESPACE)}:
            self.execute(FUNCTIONS[name])
        if not self.is_read_only:
            self._set_vacuum_settings()

    def _set_vacuum_settings(self) -> None:
        """A table that an operator has given settings keeps those. One that is being vacuumed waits for the next opening."""
        select = "SELECT relname::text FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = ? AND reloptions IS NULL"
        for table in sorted(VACUUM_SETTINGS.keys() & {name for (name,) in self.query(select, NAMESPACE)}):
            self.execute(_SET_UNLESS_BUSY.format(table, VACUUM_SETTINGS[table]))

    def query(self, statement: str, *parameters: object) -> list[Row]:
        return self._within_deadline(self._run, statement, parameters)

    def _within_deadline[T](self, call: Callable[..., T], *arguments: object) -> T:
        socket = self._socket
        if socket is None:
            raise StorageError("PostgreSQL: not connected")
        self.waiting_since = time.monotonic()
        if self.waiting_since - self._missed_at > 2 * PATIENT_DEADLINE_S:
            self._deadline.reset()
        deadline_s = PATIENT_DEADLINE_S if self.is_patient else self._deadline.delay_s
        socket.start(deadline_s)
        try:
            return call(*arguments)
        except psycopg.Error as error:
            if socket.has_expired:
                raise self._on_missed_deadline(deadline_s) from None
            raise _storage_error(error) from None
        finally:
            socket.stop()
            self.waiting_since = None

    def _run(self, statement: str, parameters: Row) -> list[Row]:
        """Send the deferred statements and this one together."""
        cursor = self._cursor
        assert cursor is not None
        deferred = self._deferred
        self._deferred = []
        with cursor.connection.pipeline() if deferred else nullcontext():
            for text, values in deferred:
                cursor.connection.execute(_translate(text), values, prepare=_may_prepare(text), binary=True)
            cursor.execute(_translate(statement), parameters, prepare=_may_prepare(statement))
        has_rows = cursor.pgresult is not None and cursor.pgresult.nfields > 0
        return cursor.fetchall() if has_rows else []

    def _on_missed_deadline(self, deadline_s: float) -> StorageError:
        self._missed_at = time.monotonic()
        self._deadline.grow()
        self.hosts.avoid(self._host)
        return StorageError(f"PostgreSQL did not answer within {deadline_s:g} s")

    def execute(self, statement: str, *parameters: object) -> None:
        if len(self._deferred) < DEFERRED_MAX:
            self._deferred.append((statement, parameters))
        else:
            self.query(statement, *parameters)

    def read_batch(self, lookup: Lookup) -> list[Row]:
        started = repr(self.started)
        if self._calls is None or self.in_transaction or self._deferred:
            return self.query(_READ, started, encode(lookup).decode())
        result = self._within_deadline(self._calls.run, _numbered(_READ), started.encode(), encode(lookup))
        value = result.get_value
        return [(_integer(value(row, 0)), _integer(value(row, 1)), value(row, 2)) for row in range(result.ntuples)]

    def write_batch(self, rows: Rows) -> None:
        statement = _WRITE
        batch = encode((rows.positions, rows.removed, list(rows.entries.values()), list(rows.documents.values()), rows.changes))
        parameters = [repr(self.started).encode(), batch]
        if rows.terms:
            statement = _WRITE_WITH_TERMS
            parameters.append(encode((list(rows.terms), rows.term_rows())))
        if self.in_transaction:
            self.execute(statement, *map(bytes.decode, parameters))
        elif self._calls is None or self._deferred:
            self.query(statement, *map(bytes.decode, parameters))
        else:
            self._within_deadline(self._calls.run, _numbered(statement), *parameters)

    def begin(self, *, write: bool, idle_timeout: str = "5s") -> None:
        self.execute("BEGIN ISOLATION LEVEL " + ("READ COMMITTED" if write else "REPEATABLE READ READ ONLY"))
        self.execute(TRANSACTION_SETUP, idle_timeout)
        self.in_transaction = True

    def commit(self) -> None:
        self.query("COMMIT")
        self.in_transaction = False

    def abort(self) -> None:
        self.close()

    def clone(self) -> PostgresDatabase:
        other = PostgresDatabase(self.hosts)
        other.connect()
        return other

    def reader(self) -> Database:
        reader = self.clone()
        reader.begin(write=False, idle_timeout="5min")
        return reader

    def purge(self) -> bool:
        return True  # left to the server's autovacuum and WAL retention

    def close(self) -> None:
        self._deferred = []
        self.in_transaction = False
        if self._socket is not None:
            self._socket.close()
            self._socket = None
        if self._cursor is not None:
            self._cursor.connection.close()
            self._cursor = None
        self._calls = None
