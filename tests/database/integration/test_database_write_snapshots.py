"""A write that uses several shards sees each transaction whole, or not at all."""

from concurrent.futures import ThreadPoolExecutor
from itertools import count

import psycopg
import pytest

from tests.database.integration import test_database_snapshots as snapshots
from tests.database.integration.test_database_snapshots import PLAYERS, TOTAL, constant_transfers, fill, pay_player, pay_tax
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.wait import wait_until

SCHEMA = f"""{snapshots.SCHEMA}
CREATE TABLE entries (player bigint NOT NULL, coins int NOT NULL);
CREATE TABLE archive (player bigint NOT NULL, coins int NOT NULL);
CREATE TABLE quests (id bigint PRIMARY KEY, code bigint NOT NULL);
CREATE TABLE steps (quest bigint NOT NULL, code bigint NOT NULL);
CREATE TABLE titles (code bigint NOT NULL);
CREATE TABLE badges (code bigint PRIMARY KEY);
"""
KEYS = {"entries": "player", "archive": "player", "quests": "id", "steps": "quest"}
TABLES = snapshots.TABLES | {table: {"key": key} for table, key in KEYS.items()} | {"badges": {"reference": True}}
RAISE_ALL = "UPDATE chests SET coins = coins + 1"
HOLDERS = "SELECT pid FROM pg_locks WHERE classid IN (1885957223, 1885957224, 1885957225) AND granted"
quest_ids = count(1)


@pytest.fixture
def database(server, tmp_path):
    return ShardedDatabase(tmp_path, {"a": server, "b": server, "c": server}, tables=TABLES).init(SCHEMA)


@pytest.fixture
def router(database):
    with database.router() as started:
        fill(started)
        yield started


def book(connection, rng):
    for coins in (-7, 7):
        connection.execute("INSERT INTO entries VALUES (%s, %s)", (rng.randint(1, PLAYERS), coins))


def start_quest(connection, rng):
    """On one shard."""
    quest = next(quest_ids)
    connection.execute("INSERT INTO quests VALUES (%s, %s)", (quest, quest))
    connection.execute("INSERT INTO steps VALUES (%s, %s)", (quest, quest))


def register_quest(table):
    def register(connection, rng):
        quest = next(quest_ids)
        connection.execute("INSERT INTO quests VALUES (%s, %s)", (quest, quest))
        connection.execute(f"INSERT INTO {table} VALUES (%s)", [quest])

    return register


def rename_quest(connection, rng):
    code = next(quest_ids)
    connection.execute("INSERT INTO quests VALUES (2, %s) ON CONFLICT (id) DO UPDATE SET code = excluded.code", [code])
    connection.execute("DELETE FROM titles")
    connection.execute("INSERT INTO titles VALUES (%s)", [code])


ORPHANS = "WHERE code NOT IN (SELECT code FROM quests) RETURNING 1"
COPY = "UPDATE chests c SET coins = w.coins FROM wallets w WHERE w.id = "
WRITES = {
    "delete": (book, "DELETE FROM entries RETURNING coins", 0),
    "update": (book, "UPDATE entries SET coins = coins * 10 WHERE abs(coins) = 7 RETURNING coins", 0),
    "returned rows": (book, "WITH gone AS (DELETE FROM entries RETURNING coins) SELECT coins FROM gone", 0),
    "moved rows": (book, "WITH old AS (DELETE FROM entries RETURNING *) INSERT INTO archive SELECT * FROM old RETURNING coins", 0),
    "join on the key": (pay_player, f"{COPY} c.id RETURNING c.coins", TOTAL),
    "gathered join": (pay_player, f"{COPY} c.id % {PLAYERS} + 1 RETURNING c.coins", TOTAL),
    "unsharded table": (
        pay_tax,
        f"{COPY} c.id RETURNING c.coins + (SELECT coins FROM treasury WHERE c.id = 1 UNION ALL SELECT 0 LIMIT 1)",
        TOTAL,
    ),
    "one key": (pay_player, "UPDATE chests SET coins = (SELECT sum(coins) FROM wallets) WHERE id = 2 RETURNING coins", TOTAL),
    "pruned by a source": (pay_player, f"{COPY} c.id AND c.id = (SELECT sum(coins) / 1000 FROM wallets) RETURNING c.id", 4),
    "orphans": (start_quest, f"DELETE FROM steps {ORPHANS}", 0),
    "unsharded orphans": (register_quest("titles"), f"DELETE FROM titles {ORPHANS}", 0),
    "reference orphans": (register_quest("badges"), f"DELETE FROM badges {ORPHANS}", 0),
    "orphans inside WITH": (register_quest("titles"), f"WITH gone AS (DELETE FROM titles {ORPHANS}) SELECT count(*) FROM gone", 0),
    "missing rows": (rename_quest, "INSERT INTO titles SELECT code FROM quests EXCEPT SELECT code FROM titles RETURNING 1", 0),
    "merged orphans": (
        register_quest("titles"),
        "MERGE INTO titles t USING quests q ON q.code = t.code WHEN NOT MATCHED BY SOURCE THEN DELETE RETURNING 1",
        0,
    ),
}


@pytest.mark.parametrize("name", WRITES)
def test_every_kind_of_write_sees_transactions_whole(router, name):
    transfer, statement, total = WRITES[name]
    notices = []
    with router.connect() as connection, constant_transfers(router, transfer, writers=1 if transfer is rename_quest else 2):
        connection.add_notice_handler(notices.append)
        totals = {sum(coins for (coins,) in connection.execute(statement)) for _ in range(40)}
    assert (totals, notices) == ({total}, [])


@pytest.mark.parametrize("parameters", [None, []], ids=["simple", "extended"])
def test_a_reference_table_that_is_written_from_sharded_rows_changes_on_every_shard(database, router, parameters):
    with router.connect() as connection, connection.transaction():
        connection.execute("INSERT INTO entries VALUES (%s, 0)", [next(database.keys_on("b"))])
        connection.execute("INSERT INTO badges VALUES (1), (99)")
        connection.execute("DELETE FROM badges WHERE code IN (SELECT id FROM wallets)", parameters, prepare=parameters is not None)
    assert [database.direct(shard, "SELECT code FROM badges") for shard in "abc"] == [[(99,)]] * 3


@pytest.mark.parametrize("amount", ["%s", "(SELECT count(*) / 40 FROM wallets) * %s"])
def test_writers_that_fill_a_server_take_turns(server, database, router, amount):
    role, writers = database.names["a"], 8
    server.query(f"CREATE ROLE {role} LOGIN PASSWORD 'secret'")
    router.query(f"GRANT ALL ON chests, wallets TO {role}")
    connections = [psycopg.connect(router.database_url(role, "secret"), autocommit=True) for _ in range(writers)]
    server.query(f"ALTER DATABASE {database.names['c']} CONNECTION LIMIT 6")

    def raise_all(connection):
        with connection:
            return connection.execute(f"UPDATE chests SET coins = coins + {amount}", [1]).rowcount

    with ThreadPoolExecutor(writers) as pool:
        assert list(pool.map(raise_all, connections)) == [PLAYERS] * writers
    assert database.direct("c", "SELECT DISTINCT coins FROM chests") == [(writers,)]


def test_a_write_that_starts_again_changes_each_row_once(router):
    def raise_all(_):
        with router.connect() as connection:
            return {connection.execute(RAISE_ALL).rowcount for _ in range(15)}

    with constant_transfers(router, pay_player), ThreadPoolExecutor(3) as pool:
        assert list(pool.map(raise_all, range(3))) == [{PLAYERS}] * 3
    assert router.query("SELECT DISTINCT coins FROM chests") == [(45,)]


def test_a_write_reads_a_large_table_of_other_shards_with_its_own_changes(router):
    with router.connect() as connection, connection.transaction():
        connection.execute("INSERT INTO entries SELECT n, n FROM generate_series(1, 30000) n")
        connection.execute("UPDATE chests SET coins = (SELECT count(DISTINCT coins) FROM entries)")
        connection.execute("UPDATE wallets SET coins = (SELECT count(*) FROM entries) WHERE id IN (1, 2, 3, 4) AND id = id * 0 + 3")
    assert router.query("SELECT DISTINCT coins FROM chests") == router.query("SELECT coins FROM wallets WHERE id = 3") == [(30000,)]


def test_a_write_that_matches_nothing_or_fails_leaves_the_transaction_usable(database, router):
    with router.connect() as connection, connection.transaction():
        assert connection.execute(f"{RAISE_ALL} WHERE false").rowcount == 0
        with pytest.raises(psycopg.errors.DivisionByZero), connection.transaction():
            connection.execute("UPDATE chests SET coins = 1 / (id - %s)", [next(database.keys_on("b"))])
        assert connection.execute(RAISE_ALL).rowcount == PLAYERS
    assert router.query("SELECT DISTINCT coins FROM chests") == [(1,)]
    assert database.direct("a", HOLDERS) == []


@pytest.mark.parametrize("ending", ["commit", "cancel", "lost observer"])
def test_a_write_that_waits_for_a_row_delays_no_commit(database, router, ending):
    with router.connect() as writer, router.connect() as locker, ThreadPoolExecutor(1) as pool:
        writer.execute("SET lock_timeout = '5min'")
        with locker.transaction():
            locker.execute("SELECT FROM chests WHERE id = %s FOR UPDATE", [next(database.keys_on("a"))])
            writing = pool.submit(writer.execute, RAISE_ALL)
            wait_until(lambda: database.direct("a", "SELECT 1 FROM pg_locks WHERE NOT granted AND locktype = 'transactionid'"), "the wait")
            with constant_transfers(router, pay_player) as committed:
                wait_until(lambda: len(committed) > 20, "further commits")
            if ending == "cancel":
                writer.cancel()
                wait_until(writing.done, "the cancellation")
            elif ending == "lost observer":
                database.direct("b", f"SELECT pg_terminate_backend(pid, 30000) FROM ({HOLDERS}) holders")
        has_failed = isinstance(writing.exception(), psycopg.Error)
        assert has_failed == (ending != "commit")
    assert router.query("SELECT DISTINCT coins FROM chests") == [(0 if has_failed else 1,)]
    assert router.query(f"{RAISE_ALL} RETURNING 1") == [(1,)] * PLAYERS
