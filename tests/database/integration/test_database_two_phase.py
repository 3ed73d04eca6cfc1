"""Transfers between shards: crashes at every commit step, moves, deadlocks, dumps and servers without prepared transactions."""

import random
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

import psycopg
import pytest

from agent.database.admin import operations
from agent.database.admin.prepared import finish_all
from tests.harness.net.addresses import closed_address
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.postgres.tripwire import Tripwire
from tests.harness.programs import require_program
from tests.harness.wait import BOUND_S, wait_until

SCHEMA = "CREATE TABLE accounts (id bigint PRIMARY KEY, balance int NOT NULL, visits int NOT NULL DEFAULT 0)"
TABLES = {"accounts": {"key": "id"}}
ACCOUNTS, TOTAL = 40, 4000
FILL = f"INSERT INTO accounts SELECT generate_series(1, {ACCOUNTS}), 100"
ADD = "UPDATE accounts SET balance = balance + %s WHERE id = %s"
# With a control section, an agent does not supervise, so only the routers' own recovery runs.
IN_FLEET = {"control": {"coordinators": [closed_address()], "security": {"plaintext": True}}}
# The shard, the request, whether the server has run it, and whether the transfer has then committed. Shard b joins last and decides.
STEPS = [
    ("b", b"pilotfish.decide", False, False),
    ("b", b"pilotfish.decide", True, False),
    ("a", b"PREPARE TRANSACTION", False, False),
    ("a", b"PREPARE TRANSACTION", True, False),
    ("b", b"\0COMMIT\0", False, False),
    ("b", b"\0COMMIT\0", True, True),
    ("a", b"COMMIT PREPARED", False, True),
    ("a", b"COMMIT PREPARED", True, True),
]


def transfer(connection, source, target):
    with connection.transaction():
        connection.execute(ADD, (-1, source))
        connection.execute(ADD, (1, target))


def eventually(router, statement, parameters=None):
    def attempt():
        with suppress(psycopg.OperationalError):
            return router.query(statement, parameters)

    return wait_until(attempt, "the shards to be available")


def prepared(database):
    return [row for server in set(database.servers.values()) for row in server.query("SELECT gid FROM pg_prepared_xacts")]


class Crashes:
    """A router whose connections pass tripwires, and another that survives."""

    def __init__(self, stack, database):
        self.database = database
        self.wires = {name: stack.enter_context(Tripwire(server)) for name, server in database.servers.items()}
        shards = {
            name: url.replace(f":{database.servers[name].port}/", f":{self.wires[name].port}/")
            for name, url in database.section["shards"].items()
        }
        self.router = stack.enter_context(database.router(IN_FLEET, shards=shards))
        self.survivor = stack.enter_context(database.router(IN_FLEET))
        self.survivor.query(FILL)
        self.keys = next(database.keys_on("a")), next(database.keys_on("b"))
        self.committed = 0

    def crash(self, victim, step):
        shard, marker, delivered, commits = step
        process = self.router if victim == "router" else self.database.servers[victim]
        self.wires[shard].arm(marker, process.kill, delivered)
        eventually(self.router, "SELECT count(*) FROM accounts")
        with suppress(psycopg.OperationalError), self.router.connect() as connection:
            transfer(connection, *self.keys)
        assert self.wires[shard].tripped.wait(BOUND_S)
        getattr(process, "events", []).clear()
        process.start()
        self.committed += commits

    def lose_message(self, step):
        """Cut one connection. The router lives on, and must not guess the outcome."""
        shard, marker, delivered, commits = step
        self.wires[shard].arm(marker, lambda: None, delivered)
        with suppress(psycopg.OperationalError), self.router.connect() as connection:
            transfer(connection, *self.keys)
        assert self.wires[shard].tripped.wait(BOUND_S)
        self.committed += commits

    def check(self):
        def recovered():
            eventually(self.survivor, "SELECT count(*) FROM accounts")
            return not prepared(self.database)

        wait_until(recovered, "the surviving router to finish the transaction")
        balances = [eventually(self.survivor, "SELECT balance FROM accounts WHERE id = %s", [key]) for key in self.keys]
        assert balances == [[(100 - self.committed,)], [(100 + self.committed,)]]
        assert eventually(self.survivor, "SELECT sum(balance) FROM accounts") == [(TOTAL,)]


@contextmanager
def crashes(tmp_path, server=None):
    with ExitStack() as stack:
        servers = {name: server or stack.enter_context(PostgresServer()) for name in "ab"}
        yield Crashes(stack, ShardedDatabase(tmp_path, servers, tables=TABLES).init(SCHEMA, 16))


def test_another_router_finishes_a_decided_transfer(server, tmp_path):
    with crashes(tmp_path, server) as rig:
        rig.crash("router", STEPS[5])
        rig.check()


def test_transfer_survives_a_lost_message_at_every_commit_step(server, tmp_path):
    with crashes(tmp_path, server) as rig, rig.database.cluster(exclusive=False) as cluster:
        for step in STEPS:
            rig.lose_message(step)
            finish_all(cluster)  # sooner than the routers would
            rig.check()


@pytest.mark.slow
@pytest.mark.parametrize("victim", ["router", "a", "b"])
def test_transfer_survives_a_kill_at_every_commit_step(tmp_path, victim):
    with crashes(tmp_path) as rig:
        for step in STEPS:
            rig.crash(victim, step)
            rig.check()


@pytest.mark.slow
@pytest.mark.parametrize("move_step", ["prepare", "verify", "switch"])
def test_transfer_survives_a_kill_at_every_commit_step_during_a_move(server, tmp_path, move_step):
    """No router is left to recover, so the move must do that itself before it copies or switches."""
    with crashes(tmp_path, server) as rig:
        database = rig.database
        database.configure_shard("c", server)
        with database.cluster() as cluster:
            operations.start_add(cluster, "c", ())
        bucket = int(database.run("explain", f"SELECT FROM accounts WHERE id = {rig.keys[0]}").split()[-1])
        for step in STEPS:
            with database.cluster() as cluster:
                for target in "ca":
                    operations.start_moves(cluster, operations.plan_move(cluster, [bucket], target))
                    operations.run_pending(
                        cluster, lambda move, name, step=step: (name, move.target) == (move_step, "c") and rig.crash("router", step)
                    )
            rig.check()
        database.assert_clean()


@pytest.mark.slow
def test_statements_for_all_shards_count_each_row_once_during_a_move(server, tmp_path):
    database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES).init(SCHEMA, 2)
    with database.router(IN_FLEET) as router, router.connect() as db:
        db.execute(FILL)
        rounds = []

        def visit(move, step):
            if step != "commit":  # routers are paused then
                db.execute(SCHEMA.replace("TABLE", "TABLE IF NOT EXISTS"))
                rounds.append(db.execute("UPDATE accounts SET visits = visits + 1").rowcount)
                assert db.execute("SELECT count(*), min(visits), max(visits) FROM accounts").fetchall() == [
                    (ACCOUNTS, len(rounds), len(rounds))
                ]
                assert db.execute("SELECT count(*) FROM accounts a, accounts b").fetchall() == [(ACCOUNTS**2,)]
                assert len(db.execute("TABLE accounts").fetchall()) == ACCOUNTS
                with db.cursor().copy("COPY accounts TO STDOUT") as copy:
                    assert len(list(copy.rows())) == ACCOUNTS

        with database.cluster() as cluster:
            operations.start_moves(cluster, operations.plan_move(cluster, cluster.map.buckets_of("a"), "b"))
            operations.run_pending(cluster, visit)
        assert rounds == [ACCOUNTS] * 6


@pytest.mark.slow
def test_mixed_traffic_has_no_errors_while_shards_come_and_go(server, tmp_path):
    database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES | {"days": {"reference": True}}, fence_timeout="1h")
    database.section["deadlock_timeout"] = "1h"
    database.init(SCHEMA + "; CREATE TABLE days (id serial PRIMARY KEY)", 8)
    done, rng = threading.Event(), random.Random(1)
    work = [
        lambda db: transfer(db, *sorted(rng.sample(range(1, ACCOUNTS + 1), 2))),
        lambda db: db.execute("INSERT INTO days DEFAULT VALUES"),
        lambda db: db.execute("INSERT INTO accounts SELECT n, 0 FROM generate_series(101, 110) n ON CONFLICT DO NOTHING"),
        lambda db: db.execute("UPDATE accounts SET visits = visits + 1 WHERE id > 100"),
        lambda db: 1 / (db.execute(f"SELECT count(*) FROM accounts WHERE id <= {ACCOUNTS}").fetchone() == (ACCOUNTS,)),
    ]

    def repeat(router, action):
        with router.connect() as connection:
            while not done.wait(0.02):
                action(connection)

    with database.router(IN_FLEET) as one, database.router(IN_FLEET) as two, one.connect() as pinned, ThreadPoolExecutor(9) as threads:
        one.query(FILL)
        work[2](pinned)
        pinned.execute("SELECT pg_advisory_lock(1); CREATE TEMP TABLE mine AS SELECT 1")
        running = [threads.submit(repeat, (one, two)[number % 2], action) for number, action in enumerate([work[0], *work])]
        try:
            database.configure_shard("c", server)
            database.run("add", "c")
            database.run("drain", "b")
        finally:
            done.set()
        assert [future.exception(BOUND_S) for future in running] == [None] * 6
        assert pinned.execute("SELECT pg_advisory_unlock(1), * FROM mine").fetchall() == [(True, 1)]
        assert two.query("SELECT sum(balance), count(DISTINCT visits) FILTER (WHERE id > 100) FROM accounts") == [(TOTAL, 1)]
        assert database.direct("a", "TABLE days ORDER BY 1") == database.direct("c", "TABLE days ORDER BY 1") != []


@pytest.mark.slow
def test_deadlock_across_shards_fails_a_transaction(server, tmp_path):
    database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES, deadlock_timeout="200ms").init(SCHEMA, 2)
    keys, both_locked = (next(database.keys_on("a")), next(database.keys_on("b"))), threading.Barrier(2)

    def lock_in_order(first, second):
        with router.connect() as connection, connection.transaction():
            connection.execute(ADD, (-1, first))
            both_locked.wait(BOUND_S)
            connection.execute(ADD, (1, second))

    with database.router() as router, ThreadPoolExecutor() as threads:
        router.query(FILL)
        errors = [future.exception(BOUND_S) for future in [threads.submit(lock_in_order, *order) for order in (keys, keys[::-1])]]
        assert {type(error) for error in errors} - {type(None)} == {psycopg.errors.DeadlockDetected}
        assert router.query("SELECT sum(balance) FROM accounts") == [(TOTAL,)]


@pytest.mark.slow
def test_dumps_during_transfers_keep_the_total(server, tmp_path):
    database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES).init(SCHEMA, 2)
    done = threading.Event()

    def keep_transferring(seed):
        rng = random.Random(seed)
        with router.connect() as connection:
            while not done.is_set():
                transfer(connection, *sorted(rng.sample(range(1, ACCOUNTS + 1), 2)))

    with database.router() as router, ThreadPoolExecutor() as threads:
        router.query(FILL)
        writers = [threads.submit(keep_transferring, seed) for seed in range(3)]
        try:
            for _ in range(8):
                dump = subprocess.check_output([require_program("pg_dump"), "--data-only", router.database_url()], text=True)
                assert sum(int(line.split("\t")[1]) for line in dump.splitlines() if "\t" in line) == TOTAL
        finally:
            done.set()
        assert [writer.result(BOUND_S) for writer in writers] == [None] * 3
        decisions = "SELECT count(*) FROM pilotfish.decisions"
        wait_until(lambda: [database.direct(shard, decisions) for shard in "ab"] == [[(0,)]] * 2, "old decisions to be deleted")


@pytest.mark.slow
def test_without_prepared_transactions_only_writes_to_several_shards_are_refused(tmp_path):
    with PostgresServer(max_prepared_transactions=0) as server:
        database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES).init(buckets=2)
        keys = next(database.keys_on("a")), next(database.keys_on("b"))
        with database.router() as router, router.connect() as db:
            db.execute(SCHEMA)
            for key in keys:
                with db.cursor().copy("COPY accounts (id, balance) FROM STDIN") as copy:
                    copy.write_row([key, key])
            assert db.execute("UPDATE accounts SET visits = 1 WHERE balance = %s", keys[1:]).rowcount == 1
            for write in (lambda: transfer(db, *keys), lambda: db.execute("DELETE FROM accounts"), lambda: db.execute("TRUNCATE accounts")):
                with pytest.raises(psycopg.errors.FeatureNotSupported, match="max_prepared_transactions"):
                    write()
            assert db.execute("SELECT id, balance, visits FROM accounts ORDER BY visits").fetchall() == [
                (keys[0], keys[0], 0),
                (keys[1], keys[1], 1),
            ]
