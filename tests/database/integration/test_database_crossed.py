"""Reference tables, cascades, triggers, functions and isolation levels together, also while shards and the schema change.

Each transaction runs through the router and on one server. Their results, their tables and every shard's copies must be equal.
"""

import itertools
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress

import psycopg
import pytest

from agent.database.admin import operations
from agent.database.sql.quoting import verbatim
from tests.harness.budget import sampled
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.wait import BOUND_S

SCHEMA = """
CREATE TABLE users (id int PRIMARY KEY, inviter int, plan text, credits int DEFAULT 100, seat int UNIQUE DEFERRABLE);
CREATE TABLE characters (id int PRIMARY KEY, fans int DEFAULT 0);
CREATE TABLE traits (who int PRIMARY KEY REFERENCES characters ON UPDATE CASCADE ON DELETE CASCADE, edits int DEFAULT 0);
CREATE TABLE notes (owner int PRIMARY KEY REFERENCES users INITIALLY DEFERRED, who int REFERENCES characters ON DELETE SET NULL);
CREATE TABLE messages (
    owner int REFERENCES users ON DELETE CASCADE, n int, who int REFERENCES characters ON UPDATE CASCADE ON DELETE CASCADE,
    PRIMARY KEY (owner, n)
);
CREATE TABLE likes (owner int REFERENCES users ON DELETE CASCADE, who int);
CREATE TABLE refunds (owner int, n int);
CREATE FUNCTION bonus() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN UPDATE users SET credits = credits + 10 WHERE id = NEW.inviter; RETURN NULL; END';
CREATE TRIGGER bonus AFTER UPDATE OF plan ON users FOR EACH ROW EXECUTE FUNCTION bonus();
CREATE FUNCTION edit() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN NEW.edits := OLD.edits + 1; RETURN NEW; END';
CREATE TRIGGER edit BEFORE UPDATE ON traits FOR EACH ROW EXECUTE FUNCTION edit();
CREATE FUNCTION refund() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO refunds VALUES (OLD.owner, OLD.n); RETURN NULL; END';
CREATE TRIGGER refund AFTER DELETE ON messages FOR EACH ROW EXECUTE FUNCTION refund();
ALTER TABLE messages ENABLE ALWAYS TRIGGER refund;
CREATE FUNCTION unlike() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN UPDATE characters SET fans = fans - 1 WHERE id = OLD.who; RETURN NULL; END';
CREATE TRIGGER unlike AFTER DELETE ON likes FOR EACH ROW EXECUTE FUNCTION unlike();
CREATE FUNCTION sent(person int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM messages WHERE owner = person';
CREATE FUNCTION chain(person int, more int) RETURNS bigint STABLE LANGUAGE plpgsql AS 'BEGIN
    RETURN (SELECT count(*) FROM messages WHERE owner = person) + CASE WHEN more > 0 THEN (chain(person + 1, more - 1)) ELSE 0 END; END';
CREATE FUNCTION forward(int) RETURNS bigint STABLE LANGUAGE plpgsql AS 'BEGIN RETURN chain($1, 0); END';
ALTER TABLE refunds OWNER TO clerk;
REVOKE DELETE ON refunds FROM clerk;
"""
REFERENCES = {"users": "id, plan, credits, seat", "characters": "id, fans", "traits": "who, edits"}
SHARDED = {"notes": "owner, who", "messages": "owner, n, who", "likes": "owner, who", "refunds": "owner, n"}
TABLES = {name: {"key": "owner"} for name in SHARDED} | {"traits": {"reference": True}}
LEVELS = ("READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE")
GROUP_SIZE, GROUPS = 12, 24
FILL = f"""
INSERT INTO users (id, inviter, seat) SELECT n, n + 1, n FROM generate_series(1, {GROUP_SIZE * GROUPS}) n;
INSERT INTO characters SELECT id FROM users; INSERT INTO traits SELECT id FROM users;
INSERT INTO messages SELECT id, n, id - (id - 1) % {GROUP_SIZE} + n FROM users, generate_series(0, 4) n;
INSERT INTO notes SELECT owner, who FROM messages WHERE n = 0
"""
# Each round has its own group of users and characters, from {first} to {last}. {user} is one of them.
AT_ANY_LEVEL = [
    "UPDATE users SET plan = 'pro' WHERE id BETWEEN {first} AND {last}",
    "UPDATE users SET seat = {first} + {last} - seat WHERE id BETWEEN {first} AND {last}",
    "DELETE FROM characters WHERE id = {first}",
    "UPDATE characters SET id = -id WHERE id = {first} + 1",
    "SELECT credits FROM users WHERE id = {user}; SELECT sent({user}); UPDATE users SET credits = 7 WHERE id = {user}",
    "SELECT chain({user}, 0); SELECT sum(fans) FROM characters",
    "DELETE FROM messages WHERE owner = {user} AND ctid IN (SELECT ctid FROM messages WHERE owner = {user} ORDER BY n LIMIT 1)",
    "DELETE FROM users WHERE id = {user}",  # a note refers to it
]
ACROSS_SHARDS = [
    "SELECT owner, sent(owner) FROM notes WHERE sent(owner) > 0 AND owner BETWEEN {first} AND {last}",
]
MAY_BE_REFUSED = [
    "SELECT chain({first}, 11)",
    "UPDATE messages SET n = n WHERE ctid = '(0,150)'",
    "SELECT owner, (owner + 1).sent FROM notes",
    "SELECT owner, (owner + 1).forward FROM notes",
    "DELETE FROM messages WHERE ctid IN (SELECT ctid FROM messages WHERE n = 4 AND who = {first} + 4 LIMIT 99 FOR UPDATE SKIP LOCKED)",
    "INSERT INTO likes SELECT generate_series({first}, {first} + 5), {last}; DELETE FROM notes WHERE owner <= {first} + 5; "
    "DELETE FROM users WHERE id BETWEEN {first} AND {first} + 5",
]
ERASE = "DELETE FROM notes WHERE owner BETWEEN {first} AND {last}; DELETE FROM users WHERE id BETWEEN {first} AND {last}"


def outcome(connection, script, level=LEVELS[0]):
    """Each statement's rows or row count, or the SQLSTATE that failed the transaction."""
    try:
        connection.execute(f"BEGIN ISOLATION LEVEL {level}")
        cursors = [connection.execute(statement) for statement in script.split("; ")]
        connection.execute("COMMIT")
    except psycopg.DatabaseError as error:
        connection.execute("ROLLBACK")
        return error.sqlstate
    return [Counter(cursor.fetchall()) if cursor.description else cursor.rowcount for cursor in cursors]


class Comparison:
    def __init__(self, database, plain, routed, other):
        self.database = database
        self.plain = plain
        self.routed = routed
        self.other = other
        self.rng = random.Random(0)
        self.firsts = iter(range(1, GROUP_SIZE * GROUPS, GROUP_SIZE))
        self.numbers = itertools.count(100)

    def run_round(self, meanwhile=nullcontext):
        """`meanwhile` gives a context for each transaction."""
        first = next(self.firsts)
        last = first + GROUP_SIZE - 1
        for shard in sorted(set(self.database.shard_map().owners)):
            user = next(self.database.keys_on(shard, first))
            self.check_snapshot(user)
            self.check_write_skew(user)
            assert outcome(self.routed, f"SET LOCAL ROLE clerk; DELETE FROM refunds WHERE owner = {user}") == "42501"
        templates = AT_ANY_LEVEL + ACROSS_SHARDS + MAY_BE_REFUSED
        for template in [*self.rng.sample(templates, len(templates)), ERASE]:
            script = template.format(first=first, last=last, user=self.rng.randint(first, last))
            level = self.rng.choice(LEVELS) if template in AT_ANY_LEVEL else LEVELS[0]
            if template == ERASE:
                self.check_tables()
            with meanwhile():
                found = outcome(self.routed, script, level)
            if found != "0A000" or template not in MAY_BE_REFUSED:
                assert found == outcome(self.plain, script, level), (level, script)
        self.check_tables()

    def check_tables(self):
        for table, columns in (REFERENCES | SHARDED).items():
            query = f"SELECT {columns} FROM {table}"
            assert Counter(self.routed.execute(query)) == Counter(self.plain.execute(query)), table
        with self.database.cluster(exclusive=False) as cluster:
            for server, (table, columns) in itertools.product(cluster.servers(), REFERENCES.items()):
                query = f"SELECT {columns} FROM {table}"
                assert Counter(server.run(verbatim(query))) == Counter(self.plain.execute(query)), (server.name, table)

    def check_snapshot(self, user):
        """A message costs a credit, so their sum stays the same in any snapshot."""
        credits, messages = f"SELECT credits FROM users WHERE id = {user}", f"SELECT count(*) FROM messages WHERE owner = {user}"
        send = f"UPDATE users SET credits = credits - 1 WHERE id = {user}; INSERT INTO messages VALUES ({user}, {next(self.numbers)})"
        [(expected,)] = self.plain.execute(f"SELECT ({credits}) + ({messages})")
        self.routed.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        [(left,)] = self.routed.execute(credits)
        assert outcome(self.other, send) == outcome(self.plain, send) == [1, 1]
        with suppress(psycopg.errors.SerializationFailure):
            assert left + self.routed.execute(messages).fetchone()[0] == expected
        self.routed.execute("ROLLBACK")

    def check_write_skew(self, user):
        """Each transaction writes what the other has read, so only the first may commit."""
        ban = f"UPDATE users SET credits = 0 WHERE id = {user}"
        self.routed.execute(f"BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT credits FROM users WHERE id = {user}")
        self.routed.execute(f"INSERT INTO refunds VALUES ({user}, -1)")
        if outcome(self.other, f"SELECT count(*) FROM refunds WHERE owner = {user}; {ban}", "SERIALIZABLE") == "40001":
            self.routed.execute("ROLLBACK")
            return
        self.plain.execute(ban)
        with pytest.raises(psycopg.errors.SerializationFailure):
            self.routed.execute("COMMIT")

    def run_moves(self, cluster, steps):
        operations.run_pending(cluster, lambda move, step: step in steps and self.run_round())
        self.database.assert_clean()


@pytest.fixture(scope="module", autouse=True)
def clerk(server):
    server.query("CREATE ROLE clerk")


@pytest.fixture
def comparison(server, tmp_path):
    timeouts = {"deadlock_timeout": "1h", "fence_timeout": "1h"}
    database = ShardedDatabase(tmp_path, dict.fromkeys("ab", server), tables=TABLES, **timeouts).init(SCHEMA, 4)
    with (
        psycopg.connect(server.create_database(f"plain_{database.names['a']}"), autocommit=True) as plain,
        database.router() as router,
        router.connect() as routed,
        router.connect() as other,
    ):
        plain.execute(SCHEMA + FILL)
        routed.execute(FILL)
        yield Comparison(database, plain, routed, other)


@pytest.mark.parametrize("direction", sampled(["ab", "ba"]))
def test_during_a_move(comparison, direction):
    source, target = direction
    with comparison.database.cluster() as cluster:
        operations.start_moves(cluster, operations.plan_move(cluster, cluster.map.buckets_of(source)[:1], target))
        comparison.run_moves(cluster, steps=("prepare", "copy", "switch", "clean up", "done"))


@pytest.mark.slow
def test_while_a_shard_is_added(comparison, server):
    comparison.database.configure_shard("c", server)
    with comparison.database.cluster() as cluster:
        operations.start_add(cluster, "c", operations.plan_add(cluster, "c"))
        comparison.run_moves(cluster, steps=("prepare", "copy", "verify", "switch", "clean up", "done"))


@pytest.mark.slow
def test_during_migrations(comparison):
    @contextmanager
    def migration():
        table = comparison.rng.choice([*REFERENCES, *SHARDED])
        done = threads.submit(comparison.other.execute, f"ALTER TABLE {table} ADD extra_{next(comparison.numbers)} int")
        yield
        done.result(BOUND_S)

    with ThreadPoolExecutor(1) as threads:
        for _ in range(2):
            comparison.run_round(migration)


def test_snapshot_conflicts_only_with_changes_to_the_rows_that_it_read(comparison):
    routed, user = comparison.routed, next(comparison.database.keys_on("b"))
    routed.execute("SET default_transaction_isolation = 'repeatable read'")
    for changed in (user + 1, user + 1, user):  # the later ones have cached plans
        conflict = pytest.raises(psycopg.errors.SerializationFailure) if changed == user else nullcontext()
        with conflict, routed.transaction():
            routed.execute("SELECT credits FROM users WHERE id = %s", [user])
            comparison.other.execute("UPDATE users SET credits = credits + 1 WHERE id = %s", [changed])
            assert routed.execute("SELECT sent(%s)", [user]).fetchall() == [(5,)]
            assert routed.execute("UPDATE characters SET fans = %s WHERE id = %s", ["3", user]).rowcount == 1


def test_serializable_prevents_a_cycle_of_three_transactions_on_two_shards(comparison):
    """The biller precedes the sender, whose change the reader sees. So the reader may not also precede the biller."""
    database, biller = comparison.database, comparison.routed
    on_a, on_b = (next(database.keys_on(shard)) for shard in "ab")
    biller.execute(f"BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT count(*) FROM refunds WHERE owner = {on_a}")
    send = f"INSERT INTO refunds VALUES ({on_a}, 99); UPDATE characters SET fans = 1 WHERE id = 1"
    assert outcome(comparison.other, send, "SERIALIZABLE") == [1, 1]
    read = f"SELECT fans, credits FROM notes, characters c, users u WHERE owner = {on_b} AND c.id = 1 AND u.id = 200"
    assert outcome(comparison.other, read, "SERIALIZABLE") == [Counter([(1, 100)])]
    bill = "UPDATE users SET credits = 95 WHERE id = 200"
    with pytest.raises(psycopg.errors.SerializationFailure):
        biller.execute(f"{bill}; COMMIT")
    biller.execute("ROLLBACK")
    assert outcome(biller, bill, "SERIALIZABLE") == [1]
    assert comparison.other.execute("SELECT credits FROM users WHERE id = 200").fetchall() == [(95,)]
    # The home shard may also find this cycle through its log of changes, but only by the chance of shared index pages.
    assert [database.direct(shard, "SELECT number FROM pilotfish.ticket") for shard in "ab"] == [[(2,)], [(2,)]]
