"""The shared engine: a region's agents use one PostgreSQL schema and act as a single replica."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import psycopg
from psycopg.conninfo import conninfo_to_dict, make_conninfo

from agent.documents.storage.database import SCHEMA, Database, Row, StorageError

NAMESPACE: Final = "pilotfish_documents"
WRITE_LOCK: Final = int.from_bytes(b"pfdocs")
DEFERRED_MAX: Final = 1000
CONNECTION_DEFAULTS: Final = {"connect_timeout": "3", "tcp_user_timeout": "10000", "keepalives_idle": "5", "application_name": NAMESPACE}
SESSION_SETUP: Final = f"""
SET search_path = {NAMESPACE};
SET statement_timeout = '30s';
SET idle_in_transaction_session_timeout = '10s';
SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off'
"""
"""The idle timeout releases the write lock of a frozen agent."""


def with_defaults(dsn: str) -> str:
    """Raises ValueError, without quoting the password."""
    try:
        return make_conninfo("", **{**CONNECTION_DEFAULTS, **conninfo_to_dict(dsn)})
    except psycopg.Error:
        raise ValueError("expected a connection string such as postgresql://user@host/database") from None


class PostgresDatabase(Database):
    engine = "postgres"
    shared = True

    def __init__(self, dsn: str) -> None:
        super().__init__()
        self._dsn = with_defaults(dsn)
        self._connection: psycopg.Connection[Row] | None = None
        self._deferred: list[tuple[str, Row]] = []

    def _connect(self) -> None:
        self.close()
        try:
            self._connection = psycopg.connect(self._dsn, autocommit=True, client_encoding="utf8")
            self._connection.execute(SESSION_SETUP)
        except psycopg.Error as error:
            raise StorageError(f"PostgreSQL: {error}") from None

    def open(self) -> str:
        self._connect()
        self.begin(write=True)
        if not self.query("SELECT 1 FROM pg_namespace WHERE nspname = ?", NAMESPACE):
            self.execute(f"CREATE SCHEMA {NAMESPACE}")
        if not self.query("SELECT 1 FROM pg_tables WHERE schemaname = ? AND tablename = 'replica'", NAMESPACE):
            for statement in SCHEMA.format(text='TEXT COLLATE "C"', blob="BYTEA", serial="BIGINT PRIMARY KEY").split(";"):
                self.execute(statement)
        # Failover and point-in-time recovery change the timeline. Restoring a dump changes the system or the table's OID.
        (location,) = self.query(
            "SELECT system_identifier, left(pg_walfile_name(pg_current_wal_lsn()), 8), 'replica'::regclass::oid FROM pg_control_system()"
        )
        self._clock_offset = float(self.query("SELECT extract(epoch FROM clock_timestamp())")[0][0]) - time.monotonic()
        return ":".join(map(str, location))

    def query(self, statement: str, *parameters: object) -> list[Row]:
        if self._connection is None:
            raise StorageError("PostgreSQL: not connected")
        statements, self._deferred = [*self._deferred, (statement, parameters)], []
        try:
            with self._connection.pipeline():
                for text, values in statements:
                    cursor = self._connection.execute(text.replace("?", "%s"), values, binary=True)
            return cursor.fetchall() if cursor.description else []
        except psycopg.Error as error:
            raise StorageError(f"PostgreSQL: {error}", full=isinstance(error, psycopg.errors.DiskFull)) from None

    def execute(self, statement: str, *parameters: object) -> None:
        if len(self._deferred) < DEFERRED_MAX:
            self._deferred.append((statement, parameters))
        else:
            self.query(statement, *parameters)

    def begin(self, *, write: bool) -> None:
        if write:
            self.execute("BEGIN ISOLATION LEVEL READ COMMITTED")
            self.execute(f"SELECT pg_advisory_xact_lock({WRITE_LOCK})")
            self.execute(f"NOTIFY {NAMESPACE}")  # delivered at commit
        else:
            self.execute("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")

    def commit(self) -> None:
        self.query("COMMIT")

    def abort(self) -> None:
        self.close()

    def reader(self) -> Database:
        reader = PostgresDatabase(self._dsn)
        reader._connect()
        reader.query("SET idle_in_transaction_session_timeout = '5min'")
        reader.begin(write=False)
        return reader

    def purge(self) -> bool:
        return True  # left to the server's autovacuum and WAL retention

    def close(self) -> None:
        self._deferred = []
        if self._connection is not None:
            self._connection.close()
            self._connection = None


async def listen(dsn: str, on_commit: Callable[[], None]) -> None:
    """Report every agent's commits, until cancelled. Polling covers notifications that are missed while reconnecting."""
    while True:
        with suppress(psycopg.Error):
            async with await psycopg.AsyncConnection.connect(with_defaults(dsn), autocommit=True) as connection:
                await connection.execute(f"LISTEN {NAMESPACE}")
                async for _ in connection.notifies():
                    on_commit()
        await asyncio.sleep(1.0)
