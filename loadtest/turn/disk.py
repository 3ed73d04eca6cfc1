"""Measures what turns write to a system's databases.

PostgreSQL logs a whole page at its first change after a checkpoint. Those images depend on the
checkpoints' interval and can outweigh the rest, so one window has none and another has them all.
"""

import asyncio

from agent.documents.storage.postgres import NAMESPACE
from loadtest.turn.trial import Trial
from tests.harness.postgres.server import PostgresServer

LOG_TABLE = "partition_changes"


def _wal_bytes(server: PostgresServer) -> int:
    return int(server.query("SELECT pg_current_wal_lsn() - '0/0'")[0][0])


def _stored_bytes(server: PostgresServer) -> int:
    """Return the size of tables and indexes, without free space and without the log of changes, which is trimmed."""
    server.query("VACUUM FULL ANALYZE")
    server.query("VACUUM")  # or autovacuum would mark each new page as visible, and log it in a window
    sizes = "SELECT sum(pg_total_relation_size(relid)) FROM pg_stat_user_tables WHERE schemaname = %s AND relname != %s"
    return int(server.query(sizes, [NAMESPACE, LOG_TABLE])[0][0])


def _checkpoint(server: PostgresServer, full_page_writes: str) -> None:
    """Take a checkpoint, and postpone the next. The tests' servers take one every 32 MB."""
    settings = {"max_wal_size": "4GB", "checkpoint_timeout": "1h", "full_page_writes": full_page_writes}
    for name, value in settings.items():
        server.query(f"ALTER SYSTEM SET {name} = '{value}'")
    server.query("SELECT pg_reload_conf()")
    server.query("CHECKPOINT")


async def _wal_kb_per_turn(trial: Trial, rate: float, seconds: float, full_page_writes: str) -> dict[str, float]:
    databases = trial.system.databases
    for server in databases.values():
        await asyncio.to_thread(_checkpoint, server, full_page_writes)
    before = {name: _wal_bytes(server) for name, server in databases.items()}
    ended = len(trial.ended)
    await trial.measure(rate, seconds)
    turns = len(trial.ended) - ended
    return {name: (_wal_bytes(server) - before[name]) / turns / 1000 for name, server in databases.items()}


async def report_disk_use(trial: Trial, rate: float, seconds: float) -> None:
    databases = trial.system.databases
    stored = {name: await asyncio.to_thread(_stored_bytes, server) for name, server in databases.items()}
    ended = len(trial.ended)
    # This window comes first, so that it also splits the index pages that the vacuum has packed.
    with_images = await _wal_kb_per_turn(trial, rate, seconds, full_page_writes="on")
    without_images = await _wal_kb_per_turn(trial, rate, seconds, full_page_writes="off")
    turns = len(trial.ended) - ended
    for name, server in databases.items():
        added = await asyncio.to_thread(_stored_bytes, server) - stored[name]
        wal = f"{without_images[name]:.1f} of WAL, {with_images[name]:.1f} right after a checkpoint"
        trial.report(f"{name}, kB per turn: {wal}, {added / turns / 1000:.1f} stored")
