"""Measures what turns write to a system's databases."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from agent.documents.storage.postgres import NAMESPACE
from loadtest.turn.trial import Trial
from tests.harness.postgres.server import PostgresServer

LOG_TABLE = "partition_changes"


def _wal_bytes(server: PostgresServer) -> int:
    return int(server.query("SELECT pg_current_wal_lsn() - '0/0'")[0][0])


def _stored_bytes(server: PostgresServer) -> int:
    """Return the size of tables and indexes, without free space and without the log of changes, which is trimmed."""
    server.query("VACUUM FULL ANALYZE")
    sizes = "SELECT sum(pg_total_relation_size(relid)) FROM pg_stat_user_tables WHERE schemaname = %s AND relname != %s"
    return int(server.query(sizes, [NAMESPACE, LOG_TABLE])[0][0])


@asynccontextmanager
async def reporting_disk_use(trial: Trial) -> AsyncIterator[None]:
    databases = trial.system.databases
    stored = {name: await asyncio.to_thread(_stored_bytes, server) for name, server in databases.items()}
    wal = {name: _wal_bytes(server) for name, server in databases.items()}
    ended = len(trial.ended)
    yield
    turns = len(trial.ended) - ended
    for name, server in databases.items():
        written = _wal_bytes(server) - wal[name]
        added = await asyncio.to_thread(_stored_bytes, server) - stored[name]
        trial.report(f"{name}: {written / turns / 1000:.1f} kB of WAL and {added / turns / 1000:.1f} kB stored per turn")
