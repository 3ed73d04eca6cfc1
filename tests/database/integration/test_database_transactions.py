"""Seeded, interleaved transactions must give the same rows, tags and errors on shards as on one server, also during a move.

Two clients take turns. A statement that would wait for the other's lock fails instead, so the outcome depends only on the seed.
"""

import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import psycopg
import pytest

from agent.database.admin import operations
from tests.harness.net.addresses import closed_address
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.wait import BOUND_S

SCHEMA = """
CREATE DOMAIN code AS varchar(3) DEFAULT 'new';
CREATE DOMAIN amount AS int CHECK (VALUE >= 0);
CREATE TABLE tags (id int PRIMARY KEY, uses int NOT NULL DEFAULT 0, team int);
CREATE TABLE teams (id int PRIMARY KEY);
CREATE TABLE totals (k int PRIMARY KEY, orders int NOT NULL DEFAULT 0);
CREATE TABLE orders (k int, n amount, code code, tag int REFERENCES tags);
CREATE TABLE readings (k int, n int, doubled int GENERATED ALWAYS AS (2 * n) STORED);
CREATE FUNCTION tally() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN UPDATE totals SET orders = orders + 1 WHERE k = NEW.k; RETURN NULL; END';
CREATE TRIGGER tally AFTER INSERT ON orders FOR EACH ROW EXECUTE FUNCTION tally();
CREATE FUNCTION spent(who int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT sum(n) FROM orders WHERE k = who';
CREATE FUNCTION spent_by_all() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT sum(n) FROM orders';
CREATE FUNCTION use_tag(int) RETURNS int LANGUAGE sql AS 'UPDATE tags SET uses = uses + 1 WHERE id = $1 RETURNING uses';
ALTER TABLE orders ENABLE ROW LEVEL SECURITY;
CREATE POLICY small ON orders USING (n < 7);
ALTER TABLE tags ENABLE ROW LEVEL SECURITY;
CREATE POLICY of_teams ON tags USING (team IN (SELECT id FROM teams));
ALTER TABLE readings ENABLE ROW LEVEL SECURITY;
CREATE POLICY of_buyers ON readings USING (
    k IN (SELECT k FROM totals WHERE orders > 2) OR EXISTS (SELECT FROM orders o WHERE o.k = readings.k AND o.n = readings.n));
GRANT SELECT ON tags, teams, orders, readings, totals TO PUBLIC;
INSERT INTO teams VALUES (0);
INSERT INTO tags SELECT n, 0, n % 2 FROM generate_series(1, 4) n;
"""
TABLES = {name: {"key": "k"} for name in ("totals", "orders", "readings")}
STATE = [f"TABLE {name}" for name in (*TABLES, "tags")] + ["SELECT k, tags FROM totals, tags"]
IN_FLEET = {"control": {"coordinators": [closed_address()], "security": {"plaintext": True}}}
REFUSED = ("SELECT spent_by_all()", "UPDATE orders SET k = k + 100 WHERE k IS NOT NULL")
LOCKED = "55P03"


def statement(rng):
    def key():
        return rng.choice([*range(1, 9), "NULL"])

    def order():
        code = rng.choice(["'a'", "'bc'", "DEFAULT", "NULL"] * 5 + ["'long'"])
        return f"({key()}, {rng.randint(-1, 30) // 3}, {code}, {rng.randint(1, 4)})"

    tag, limit = rng.randint(1, 9), rng.randrange(10)
    where = rng.choice([f"k = {key()}", f"k IN ({key()}, {key()})", "k IS NULL", f"n = {limit}", f"n > {limit}"])
    restricted = rng.choice(
        ["SELECT k, n FROM orders", "TABLE readings", f"SELECT n, team FROM orders JOIN tags ON id = tag WHERE {where}"]
    )
    return rng.choice(
        [
            f"INSERT INTO orders VALUES {order()} RETURNING *",
            f"INSERT INTO orders VALUES {order()}, {order()}, {order()} RETURNING *",
            f"INSERT INTO readings SELECT k, n FROM orders WHERE {where}",
            f"UPDATE orders SET n = (n + 1) % 10 WHERE {where}",
            f"UPDATE readings SET n = n + 1 WHERE {where} RETURNING *",
            f"DELETE FROM {rng.choice(['orders', 'readings'])} WHERE {where}",
            f"INSERT INTO tags VALUES ({tag}, 1, {tag % 2}) ON CONFLICT (id) DO UPDATE SET uses = tags.uses + 1 RETURNING *",
            f"DELETE FROM tags WHERE id = {tag + 4}",
            f"SELECT use_tag({tag})",
            f"SELECT spent({key()})",
            "SELECT k, spent(k) FROM totals",
            f"WITH changed AS (UPDATE readings SET n = n + 1 WHERE {where} RETURNING *) SELECT count(*), sum(doubled) FROM changed",
            f"WITH moved AS (DELETE FROM orders WHERE {where} RETURNING k, n) INSERT INTO readings SELECT k, n FROM moved",
            f"SELECT * FROM totals WHERE k = {key()} FOR UPDATE",
            f"SELECT k, uses FROM orders JOIN tags ON id = tag WHERE {where}",
            f"SELECT count(*), sum(total) FROM (SELECT k, sum(n) AS total FROM orders WHERE {where} GROUP BY k) s",
            "SELECT DISTINCT ON (k) k, n FROM orders ORDER BY k, n DESC",
            f"SELECT count(*) FROM orders JOIN readings USING (n) WHERE orders.k < {limit} OR readings.k IS NULL",
            f"SET LOCAL ROLE reader; {restricted}; RESET ROLE",
            rng.choice(REFUSED),
        ]
    )


def outcome(connection, sql):
    """The tag and rows of each result, or the error's code."""
    try:
        cursor = connection.execute(sql)
    except psycopg.Error as error:
        return error.sqlstate
    return [(result.statusmessage, result.description and Counter(result.fetchall())) for result in cursor.results()]


class Comparison:
    """Two clients, each with one connection to the plain server and one to the router."""

    def __init__(self, stack, server, folder):
        server.query("CREATE ROLE reader")
        plain_url = server.create_database("plain")
        self.database = ShardedDatabase(folder, dict.fromkeys("ab", server), tables=TABLES, deadlock_timeout="1h").init(SCHEMA, 4)
        self.urls = plain_url, stack.enter_context(self.database.router(IN_FLEET)).database_url()
        options = {"autocommit": True, "options": "-c lock_timeout=1"}
        self.clients = [[stack.enter_context(psycopg.connect(url, **options)) for url in self.urls] for _ in range(2)]
        self.errors = Counter()
        self.clients[0][0].execute(SCHEMA)
        self.run(0, "INSERT INTO totals SELECT generate_series(1, 8)")

    def run(self, client, sql):
        """Returns whether the statement succeeded."""
        plain, routed = self.clients[client]
        found = outcome(routed, sql)
        if sql in REFUSED and found in ("0A000", LOCKED):
            return False
        expected = outcome(plain, sql)
        failed = isinstance(found, str) and isinstance(expected, str)
        # In a statement with two faults, each side may meet either first.
        has_two_faults = failed and (LOCKED in (found, expected) or ("'long'" in sql and ", -1, " in sql))
        assert found == expected or has_two_faults, sql
        self.errors[found if failed else None] += 1
        return not failed

    def run_transactions(self, seed):
        rng = random.Random(seed)
        scripts = {client: ["BEGIN", *(statement(rng) for _ in range(4)), rng.choice(["COMMIT"] * 5 + ["ROLLBACK"])] for client in (0, 1)}
        while scripts:
            client = rng.choice(list(scripts))
            if not self.run(client, scripts[client].pop(0)):
                self.run(client, "ROLLBACK")
                scripts[client].clear()
            if not scripts[client]:
                del scripts[client]

    def run_seeds(self, seeds):
        for seed in seeds:
            self.run_transactions(seed)
        for sql in STATE:
            self.run(0, sql)


@pytest.fixture(scope="module")
def comparison(server, tmp_path_factory):
    with ExitStack() as stack:
        yield Comparison(stack, server, tmp_path_factory.mktemp("database"))


SLOW_BATCHES = [pytest.param(range(first, first + 250), marks=pytest.mark.slow) for first in range(1000, 2500, 250)]


@pytest.mark.parametrize("seeds", [range(50), *SLOW_BATCHES], ids=lambda seeds: f"from {seeds.start}")
def test_interleaved_transactions_match_one_server(comparison, seeds):
    comparison.run_seeds(seeds)
    assert comparison.errors.keys() >= {None, LOCKED, "22001", "23514"}


def test_they_match_at_every_step_of_a_move(comparison):
    steps = []

    def at_step(move, step):
        if step != "commit":  # routers are paused then
            steps.append(step)
            comparison.run_seeds(range(100 + 6 * len(steps), 106 + 6 * len(steps)))

    with comparison.database.cluster() as cluster:
        source = cluster.map.owners[0]  # it has the NULL keys
        operations.start_moves(cluster, operations.plan_move(cluster, [0], {"a": "b", "b": "a"}[source]))
        operations.run_pending(cluster, at_step)
    assert steps == ["prepare", "copy", "verify", "switch", "clean up", "done"]


def test_parallel_clients_lose_no_update_under_a_lock(comparison):
    def increment(url, seed):
        rng = random.Random(seed)
        with psycopg.connect(url, autocommit=True) as db:
            for number in range(15):
                with db.transaction():
                    db.execute("INSERT INTO tags VALUES (%s, 1) ON CONFLICT (id) DO UPDATE SET uses = tags.uses + 1", [100 + number])
                    key = 1 + number % 8
                    [(rows,)] = db.execute("SELECT count(*) FROM readings WHERE k = %s AND n = %s", [key, -number - 1])
                    if not rows:
                        db.execute("INSERT INTO readings VALUES (%s, %s)", [key, -number - 1])
                    db.execute("SELECT spent(%s)", [rng.randint(1, 8)])

    with ThreadPoolExecutor(6) as threads:
        for running in [threads.submit(increment, url, seed) for url in comparison.urls for seed in range(3)]:
            running.result(BOUND_S)
    comparison.run_seeds([])
