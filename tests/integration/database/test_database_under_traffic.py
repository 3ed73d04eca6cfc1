"""Migrations, pauses and session locks beside open transactions."""

import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from agent.database.admin.fence import refresh_routers
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.wait import BOUND_S, wait_until

READ = "SELECT count(*) FROM wallets WHERE owner = %s"


@pytest.fixture(scope="module")
def database(server, tmp_path_factory):
    settings = {"tables": {"wallets": {"key": "owner"}}, "deadlock_timeout": "1h", "fence_timeout": "1h"}
    folder = tmp_path_factory.mktemp("database")
    return ShardedDatabase(folder, dict.fromkeys("ab", server), **settings).init("CREATE TABLE wallets (owner int)", 2)


@pytest.fixture(scope="module")
def router(database):
    with database.router() as running:
        running.query("INSERT INTO wallets SELECT generate_series(1, 20)")
        yield running


def wait_for_blocked_statement(server):
    wait_until(lambda: server.query("SELECT 1 FROM pg_locks WHERE NOT granted"), "a statement to wait for a lock")


@pytest.mark.parametrize("order", ["ab", "ba"])
def test_migration_gives_way_to_a_transaction_that_needs_another_shard(server, database, router, order):
    first, second = (next(database.keys_on(shard)) for shard in order)
    with ThreadPoolExecutor() as threads, router.connect() as db:
        with db.transaction():
            db.execute(READ, [first])
            migration = threads.submit(router.query, f"ALTER TABLE wallets ADD {order} int DEFAULT 1")
            wait_for_blocked_statement(server)
            assert db.execute(READ, [second]).fetchall() == [(1,)]
        migration.result(BOUND_S)
    assert router.query(f"SELECT sum({order}) FROM wallets") == [(20,)]


@pytest.mark.parametrize("query", ["SELECT owner FROM wallets", "SELECT owner FROM wallets ORDER BY 1"])
def test_read_of_all_shards_holds_none_while_it_waits_for_the_first(server, database, router, query):
    router.query(query)
    with ThreadPoolExecutor() as threads, server.connect(database.names["a"]) as home:
        with home.transaction():
            home.execute("LOCK wallets")
            read = threads.submit(router.query, query)
            wait_for_blocked_statement(server)
            database.direct("b", "BEGIN; LOCK wallets NOWAIT; COMMIT")
        assert len(read.result(BOUND_S)) == 20


@pytest.mark.slow
def test_pause_waits_for_overlapping_transactions(database, router):
    def transact(length_s):
        with router.connect() as db:
            while not finished.is_set():
                db.execute("SELECT pg_sleep(%s)", [length_s])

    finished = threading.Event()
    with ThreadPoolExecutor(6) as threads, database.cluster() as cluster:
        clients = [threads.submit(transact, 0.5 + number / 23) for number in range(6)]
        sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        try:
            wait_until(lambda: cluster["a"].value(sleeping) == len(clients), "the clients to start")
            for _ in range(2):
                refresh_routers(cluster)
        finally:
            finished.set()
    assert [client.exception() for client in clients] == [None] * 6


def test_wait_for_a_session_lock_ends_while_rows_of_another_shard_are_locked(database, router):
    with database.router(deadlock_timeout="100ms") as impatient, impatient.connect() as db, router.connect() as holder:
        holder.execute("SELECT pg_advisory_lock(1)")
        db.execute(f"BEGIN; SELECT FROM wallets WHERE owner = {next(database.keys_on('b'))} FOR UPDATE")
        with pytest.raises(psycopg.errors.DeadlockDetected):
            db.execute("SELECT pg_advisory_lock(1)")
