"""Migrations, pauses and session locks beside open transactions."""

import threading
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from agent.database.admin.fence import refresh_routers
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.wait import BOUND_S, wait_until

SCHEMA = "CREATE TABLE banks (id int PRIMARY KEY); CREATE TABLE wallets (owner int, bank int REFERENCES banks)"
READ = "SELECT count(*) FROM wallets WHERE owner = %s"


@pytest.fixture(scope="module")
def database(server, tmp_path_factory):
    settings = {"tables": {"wallets": {"key": "owner"}}, "deadlock_timeout": "1h", "fence_timeout": "1h"}
    folder = tmp_path_factory.mktemp("database")
    return ShardedDatabase(folder, dict.fromkeys("ab", server), **settings).init(SCHEMA, 2)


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


@pytest.mark.parametrize(
    ("setup", "statement"),
    [
        ("CREATE INDEX by_owner ON wallets (owner)", "DROP INDEX by_owner"),
        ("", "DO $$BEGIN ALTER TABLE wallets ADD note text; EXCEPTION WHEN duplicate_column THEN NULL; END$$"),
        ("CREATE DOMAIN tag AS text; ALTER TABLE wallets ADD tag tag", "DROP DOMAIN tag CASCADE"),
        ("CREATE TABLE branches (bank int REFERENCES banks)", "DROP TABLE branches"),
        ("", "BEGIN; LOCK wallets; COMMIT"),
    ],
)
def test_statement_gives_way_for_tables_that_it_does_not_name(server, database, router, setup, statement):
    router.query(setup)
    read = "SELECT count(*) FROM wallets LEFT JOIN banks ON id = bank WHERE owner = %s"
    with ThreadPoolExecutor() as threads, router.connect(options="-c lock_timeout=20s") as db:
        with db.transaction():
            db.execute(read, [next(database.keys_on("b"))])
            migration = threads.submit(router.query, statement)
            wait_for_blocked_statement(server)
            assert db.execute(read, [next(database.keys_on("a"))]).fetchall() == [(1,)]
        migration.result(BOUND_S)


def test_move_locks_referenced_tables_before_it_changes_partitions(server, tmp_path):
    database = ShardedDatabase(tmp_path, dict.fromkeys("ab", server), tables={"wallets": {"key": "owner"}}).init(SCHEMA, 4)
    watch = """CREATE SCHEMA watch; CREATE TABLE watch.seen (locked bool);
        CREATE FUNCTION watch.note() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN
            INSERT INTO watch.seen SELECT EXISTS (SELECT FROM pg_locks
                WHERE pid = pg_backend_pid() AND relation = 'public.banks'::regclass AND mode ~ '(Access|ShareRow)Exclusive')
            WHERE current_query() ~ 'TACH PARTITION'; END$$;
        CREATE EVENT TRIGGER note ON ddl_command_start EXECUTE FUNCTION watch.note()"""
    for shard in "ab":
        database.direct(shard, watch)
    database.run("move", database.shard_map().buckets_of("a")[0], "--to", "b")
    for shard in "ab":
        assert database.direct(shard, "SELECT DISTINCT locked FROM watch.seen") == [(True,)]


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
        sleeping = t"SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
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
