"""A statement that reads several shards sees each transaction whole, or not at all."""

import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import psycopg
import pytest

from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.postgres.tripwire import Tripwire
from tests.harness.wait import wait_until

SCHEMA = """
CREATE TABLE wallets (id bigint PRIMARY KEY, coins int NOT NULL);
CREATE TABLE chests (id bigint PRIMARY KEY, coins int NOT NULL);
CREATE TABLE treasury (coins int NOT NULL);
CREATE TABLE totals (coins bigint);
CREATE FUNCTION slowly(coins int) RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.02); RETURN coins; END';
"""
TABLES = {"wallets": {"key": "id"}, "chests": {"key": "id"}}
PLAYERS, TOTAL = 40, 4000
ADD = "UPDATE wallets SET coins = coins + %s WHERE id = %s"
SUM = "SELECT sum(coins) FROM wallets"
WITH_CHESTS = "SELECT (SELECT sum(coins) FROM wallets) + (SELECT sum(coins) FROM chests)"
WITH_TREASURY = "SELECT sum(coins) + (SELECT coins FROM treasury) FROM wallets"


@pytest.fixture
def database(server, tmp_path):
    return ShardedDatabase(tmp_path, {"a": server, "b": server, "c": server}, tables=TABLES).init(SCHEMA)


def fill(router):
    router.query(f"INSERT INTO wallets SELECT generate_series(1, {PLAYERS}), 100")
    router.query(f"INSERT INTO chests SELECT generate_series(1, {PLAYERS}), 0")
    router.query("INSERT INTO treasury VALUES (0)")


def pay_player(connection, rng):
    source, target = sorted(rng.sample(range(1, PLAYERS + 1), 2))
    amount = rng.choice([-3, 5])
    connection.execute(ADD, (-amount, source))
    connection.execute(ADD, (amount, target))


def fill_own_chest(connection, rng):
    player = rng.randint(1, PLAYERS)
    connection.execute(ADD, (-1, player))
    connection.execute("UPDATE chests SET coins = coins + 1 WHERE id = %s", [player])


def pay_tax(connection, rng):
    connection.execute("UPDATE treasury SET coins = coins + 1")
    connection.execute(ADD, (-1, rng.randint(1, PLAYERS)))


@contextmanager
def constant_transfers(router, transfer, writers=2):
    """Yields the list of committed transfers. Writers reconnect if the router dies."""
    stop, committed = threading.Event(), []

    def run(seed):
        rng = random.Random(seed)
        while not stop.is_set():
            with suppress(psycopg.OperationalError), router.connect() as connection:
                while not stop.is_set():
                    with connection.transaction():
                        transfer(connection, rng)
                    committed.append(seed)
            stop.wait(0.05)

    with ThreadPoolExecutor(writers) as pool:
        running = [pool.submit(run, seed) for seed in range(writers)]
        try:
            wait_until(lambda: committed, "the first transfer")
            yield committed
        finally:
            stop.set()
        for writer in running:
            writer.result()


def value_of(statement):
    return lambda connection: connection.execute(statement).fetchone()[0]


def listed(connection):
    return sum(coins for (coins,) in connection.execute("SELECT coins FROM wallets"))


def in_transaction(connection):
    with connection.transaction():
        connection.execute("INSERT INTO totals VALUES (0)")
        return connection.execute(SUM).fetchone()[0]


def through_cursor(connection):
    with connection.transaction(), connection.cursor("rows") as cursor:
        return sum(coins for (coins,) in cursor.execute("SELECT coins FROM wallets"))


def copied(connection):
    with connection.cursor().copy("COPY wallets (coins) TO STDOUT") as copy:
        return sum(int(coins) for (coins,) in copy.rows())


READS = {
    pay_player: [
        value_of(SUM),
        value_of(f"INSERT INTO totals {SUM} RETURNING coins"),
        value_of("SELECT sum(a.coins) FROM wallets a JOIN chests b ON b.id = a.id % 40 + 1"),
        listed,
        in_transaction,
        through_cursor,
        copied,
    ],
    fill_own_chest: [value_of(WITH_CHESTS)],
    pay_tax: [value_of(WITH_TREASURY), value_of(f"INSERT INTO totals {WITH_TREASURY} RETURNING coins")],
}


@pytest.mark.parametrize("transfer", READS, ids=lambda transfer: transfer.__name__)
def test_every_kind_of_read_sees_transfers_whole(database, transfer):
    with database.router() as router, router.connect() as connection:
        fill(router)
        with constant_transfers(router, transfer):
            totals = [{read(connection) for _ in range(25)} for read in READS[transfer]]
    assert totals == [{TOTAL}] * len(totals)


def test_slow_join_with_an_unsharded_table_sees_transfers_whole(database):
    with database.router() as router, router.connect() as connection:
        fill(router)
        router.query("ALTER TABLE wallets ENABLE ROW LEVEL SECURITY")
        router.query("CREATE POLICY slow ON wallets USING (slowly(coins) IS NOT NULL)")
        router.query("CREATE ROLE slow_reader")
        router.query("GRANT SELECT ON wallets, treasury TO slow_reader")
        connection.execute("SET ROLE slow_reader")
        with constant_transfers(router, pay_tax):
            assert connection.execute(WITH_TREASURY).fetchone() == (TOTAL,)


def test_running_read_does_not_delay_commits(database):
    with database.router() as router, router.connect() as reader, router.connect() as locker, ThreadPoolExecutor(1) as pool:
        fill(router)
        with locker.transaction():
            locker.execute("SELECT FROM chests WHERE id = 1 FOR UPDATE")
            with constant_transfers(router, pay_player) as committed:
                reading = pool.submit(reader.execute, "SELECT * FROM chests FOR UPDATE")
                waiting = "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'transactionid' AND query LIKE '%chests%'"
                wait_until(lambda: database.direct("a", waiting), "the read to wait for the lock")
                before = len(committed)
                wait_until(lambda: len(committed) > before + 20, "further commits")
        assert len(reading.result().fetchall()) == PLAYERS


@contextmanager
def crashing_router(database):
    """A router, and a function that makes it die at its next request with a marker."""
    with Tripwire(database.servers["a"]) as wire:
        port = database.servers["a"].port
        shards = {name: url.replace(f":{port}/", f":{wire.port}/") for name, url in database.section["shards"].items()}
        with database.router(shards=shards) as router:
            yield router, lambda marker: wire.arm(marker, router.kill, False)


def test_sum_waits_for_a_commit_that_a_dead_router_left_half_done(database):
    with database.router() as reader, crashing_router(database) as (writer, crash_at):
        fill(reader)
        crash_at(b"COMMIT PREPARED")
        source, target = next(database.keys_on("a")), next(database.keys_on("b"))
        with pytest.raises(psycopg.OperationalError):
            writer.query(f"{ADD % (-5, source)}; {ADD % (5, target)}")
        assert reader.query("SELECT sum(coins), min(coins), max(coins) FROM wallets") == [(TOTAL, 95, 105)]


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_ten_thousand_sums_are_right_while_routers_die_during_commits(tmp_path):
    markers = [b"PREPARE TRANSACTION", b"\0COMMIT\0", b"COMMIT PREPARED", b"COMMIT PREPARED", b"COMMIT PREPARED"]
    with PostgresServer() as first, PostgresServer() as second:
        database = ShardedDatabase(tmp_path, {"a": first, "b": second}, tables=TABLES).init(SCHEMA)
        with database.router() as reader, reader.connect() as connection:
            fill(reader)
            sums = []
            for marker in markers:
                with crashing_router(database) as (writer, crash_at), constant_transfers(reader, pay_player):
                    with constant_transfers(writer, pay_player):
                        sums += [connection.execute(SUM).fetchone()[0] for _ in range(1000)]
                        crash_at(marker)
                        sums += [connection.execute(SUM).fetchone()[0] for _ in range(1000)]
                    assert writer.process.poll() is not None
    assert sums == [TOTAL] * 10_000
