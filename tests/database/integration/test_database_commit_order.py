"""Locks and reference tables while a transaction has committed on one shard and is only prepared on another."""

from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest

from tests.harness.net.addresses import closed_address
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.wait import BOUND_S, wait_until

SCHEMA = """
CREATE TABLE shows (id int PRIMARY KEY, sold int DEFAULT 0);
CREATE TABLE rows (id int PRIMARY KEY, show int REFERENCES shows ON DELETE CASCADE, next int REFERENCES shows ON DELETE SET NULL);
CREATE TABLE tickets (buyer int, show int REFERENCES shows);
INSERT INTO shows VALUES (1), (2);
"""
TABLES = {"tickets": {"key": "buyer"}, "rows": {"reference": True}}
IN_FLEET = {"control": {"coordinators": [closed_address()], "security": {"plaintext": True}}}


@pytest.fixture(scope="module")
def database(server, tmp_path_factory):
    server.query("CREATE ROLE clerk LOGIN PASSWORD 'clerk'")
    database = ShardedDatabase(tmp_path_factory.mktemp("database"), {"a": server, "b": server}, tables=TABLES, deadlock_timeout="1h")
    return database.init(SCHEMA + "GRANT ALL ON shows, tickets TO clerk", 2)


@pytest.fixture(scope="module")
def router(database):
    with database.router(IN_FLEET) as running:
        yield running


def prepare_on_b(database, decision, sql):
    """Leave a transaction prepared that shard a decides. Its role is not the clerk's, so the clerk's router cannot finish it."""
    name = f"pilotfish:{database.shard_map().id}:a:{decision}:b"
    database.direct("b", f"BEGIN; SET LOCAL pilotfish.reference_writes = apply; {sql}; PREPARE TRANSACTION '{name}'")
    return name


@pytest.mark.parametrize("kind", ["row lock", "reference row"])
def test_next_lock_holder_waits_for_the_prepared_part(database, kind):
    buyer = next(database.keys_on("b"))
    if kind == "row lock":
        name = prepare_on_b(database, kind, f"INSERT INTO tickets VALUES ({buyer}, 1)")
        script = f"BEGIN; SELECT FROM shows WHERE id = 1 FOR UPDATE; UPDATE tickets SET show = 2 WHERE buyer = {buyer}; COMMIT"
        check = "SELECT show FROM tickets"
    else:
        name = prepare_on_b(database, kind, "INSERT INTO shows VALUES (7, 1)")
        database.direct("a", "SET pilotfish.reference_writes = apply; INSERT INTO shows VALUES (7, 1)")
        script = "INSERT INTO shows VALUES (7, 1) ON CONFLICT (id) DO UPDATE SET sold = shows.sold + 1"
        check = "SELECT sold FROM shows WHERE id = 7"
    database.direct("a", f"SELECT pilotfish.decide('{kind}')")
    waiting = "SELECT 1 FROM pg_stat_activity WHERE usename = 'clerk' AND xact_start IS NOT NULL AND query ~ 'prepared_xacts.*%.$'"
    with database.router(IN_FLEET) as router, router.connect(user="clerk", password="clerk") as db, ThreadPoolExecutor() as threads:
        running = threads.submit(db.execute, script)
        try:
            wait_until(lambda: running.done() or database.direct("b", waiting), "the statement to wait")
        finally:
            database.direct("b", f"COMMIT PREPARED '{name}'")
        running.result(BOUND_S)
    assert database.direct("b", check) == [(2,)]


def test_undecided_transaction_does_not_block_others(database, router):
    buyer = next(database.keys_on("b"))
    with database.servers["a"].connect(database.names["a"]) as decider, decider.transaction(force_rollback=True):
        decider.execute("SELECT pilotfish.decide('open'); SET LOCAL idle_in_transaction_session_timeout = 0")
        name = prepare_on_b(database, "open", "SELECT 1")
        router.query(f"BEGIN; SELECT FROM shows FOR UPDATE; SELECT FROM tickets WHERE buyer = {buyer}; COMMIT")
        database.direct("b", f"ROLLBACK PREPARED '{name}'")


def test_change_that_would_miss_a_copy_fails(database, router):
    buyer = next(database.keys_on("b"))
    with router.connect() as db:
        db.execute(f"BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT FROM tickets WHERE buyer = {buyer}")
        router.query("INSERT INTO shows VALUES (8), (9); INSERT INTO rows VALUES (1, 8, 9), (2, 9, 8), (3, 1, 8)")
        with pytest.raises(psycopg.errors.SerializationFailure, match="would miss its copy"):
            db.execute("UPDATE shows SET sold = 1 WHERE id = 8")
        db.execute("ROLLBACK")
        db.execute("DELETE FROM shows WHERE id IN (8, 9)")  # the copy's own foreign keys change its rows first
    assert database.direct("b", "TABLE rows") == [(3, 1, None)]


def test_verify_repairs_split_copies(database, router):
    buyer = next(database.keys_on("b"))
    router.query("INSERT INTO shows VALUES (20)")
    split = "SET pilotfish.reference_writes = apply; DELETE FROM shows WHERE id = 20; INSERT INTO shows VALUES (21)"
    database.direct("b", f"{split}; INSERT INTO tickets VALUES ({buyer}, 21)")
    with pytest.raises(psycopg.errors.SerializationFailure, match="verify --repair"):
        router.query("UPDATE shows SET sold = 5 WHERE id = 20")
    assert "shows: the copy on shard b" in database.run("verify", status=1)
    assert "tickets refers to (21) in shows" in database.run("verify", "--repair", status=1)
    router.query("DELETE FROM tickets WHERE show = 21")
    database.run("verify", "--repair")
    router.query("UPDATE shows SET sold = 5 WHERE id = 20")
    assert database.direct("b", "TABLE shows ORDER BY id") == database.direct("a", "TABLE shows ORDER BY id")


@pytest.mark.slow
@pytest.mark.parametrize("lost", ["a", "b"])
def test_status_reports_transactions_that_a_failover_cut_in_half(server, tmp_path, lost):
    with PostgresServer() as primary:
        database = ShardedDatabase(tmp_path, {"a": server, "b": server, lost: primary}, tables=TABLES).init(SCHEMA, 2)
        sell = f"INSERT INTO tickets VALUES ({next(database.keys_on('a'))}), ({next(database.keys_on('b'))})"
        with database.router(IN_FLEET) as router:
            router.query(sell)
            with PostgresServer(primary=primary) as standby:
                standby.query("SELECT pg_promote()")
                router.query(sell)
                assert database.status()["partial_transactions"] == 0
                database.section["shards"][lost] = standby.url(database.names[lost])
                status = database.status()
                assert (status["partial_transactions"], status["earliest_partial_transactions"][0]["lost_on"]) == (1, [lost])
                with database.router() as supervising:
                    wait_until(lambda: supervising.metric("pilotfish_database_partial_transactions") == 1, "the metric")
                assert "half applied" in database.run("verify", status=1)
                database.run("verify", "--dismiss")
                assert "half applied" not in database.run("verify")
