"""The router stores what one server would, or refuses: supplied ids, output settings and last values."""

import datetime
import subprocess
import uuid
from concurrent.futures import ThreadPoolExecutor

import psycopg
import pytest
from psycopg.errors import ObjectNotInPrerequisiteState, UniqueViolation

from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.programs import require_program
from tests.harness.wait import wait_until

SCHEMA = """
CREATE TABLE messages (id bigserial PRIMARY KEY, user_id bigint NOT NULL, score real, sent timestamptz, took interval, scores float8[]);
CREATE TABLE chats (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), user_id bigint NOT NULL, title text);
CREATE TABLE tags (id serial PRIMARY KEY, name text);
CREATE TABLE audit (message bigint DEFAULT lastval());
CREATE VIEW newest AS SELECT lastval() AS id;
CREATE FUNCTION latest(id bigint DEFAULT lastval()) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT id';
CREATE FUNCTION open_chat(who bigint, chat uuid) RETURNS void LANGUAGE sql AS 'INSERT INTO chats (id, user_id) VALUES (chat, who)';
"""
TABLES = {"messages": {"key": "user_id"}, "chats": {"key": "user_id"}, "tags": {"reference": True}}
OPEN = "INSERT INTO chats (id, user_id) VALUES (%(id)s, %(user)s)"
COPY = "COPY chats (id, user_id) FROM STDIN"
POST = "INSERT INTO messages (user_id) VALUES (%s) RETURNING id"


@pytest.fixture(scope="module")
def database(server, tmp_path_factory):
    return ShardedDatabase(tmp_path_factory.mktemp("values"), {"a": server, "b": server}, tables=TABLES).init(SCHEMA)


@pytest.fixture(scope="module")
def router(database):
    with database.router() as running:
        yield running


@pytest.fixture(scope="module")
def users(database):
    """Two users on the home shard, and one on the other."""
    at_home = database.keys_on("a")
    return next(at_home), next(at_home), next(database.keys_on("b"))


def owners(router, chat):
    return [user for (user,) in router.query("SELECT user_id FROM chats WHERE id = %s", [chat])]


@pytest.mark.parametrize("other", [1, 2], ids=["same shard", "other shard"])
@pytest.mark.parametrize(
    "statement",
    [
        OPEN,
        f"{OPEN} ON CONFLICT (id) DO NOTHING",
        f"{OPEN} ON CONFLICT (id) DO UPDATE SET title = 'taken'",
        "INSERT INTO chats VALUES (gen_random_uuid(), 1000), (gen_random_uuid(), 1001), (%(id)s, %(user)s)",
        "WITH new AS (INSERT INTO chats (id, user_id) VALUES (%(id)s, %(user)s) RETURNING id) TABLE new",
        "UPDATE chats SET id = %(id)s WHERE user_id = %(user)s AND title = 'own'",
        "SELECT open_chat(%(user)s, %(id)s)",
    ],
)
def test_id_of_another_users_row_is_refused(router, users, statement, other):
    chat = uuid.uuid4()
    router.query(OPEN, {"id": chat, "user": users[0]})
    router.query("DELETE FROM chats WHERE title = 'own'")
    router.query("INSERT INTO chats (user_id, title) VALUES (%s, 'own')", [users[other]])
    for _ in range(2):  # the second has a cached plan
        with pytest.raises(UniqueViolation) as raised:
            router.query(statement, {"id": chat, "user": users[other]})
    assert raised.value.diag.constraint_name == "chats_pkey"
    assert owners(router, chat) == [users[0]]


def routine(body):
    return f"CREATE FUNCTION supply(who bigint) RETURNS void LANGUAGE plpgsql AS $$ BEGIN {body}; END $$"


def trigger(event, body, kind="TRIGGER", name="supply"):
    function = f"CREATE FUNCTION {name}() RETURNS trigger LANGUAGE plpgsql AS $$ DECLARE other record; BEGIN {body}; RETURN NEW; END $$"
    return f"{function}; CREATE {kind} {name} {event} FOR EACH ROW EXECUTE FUNCTION {name}()"


CODE_SCHEMA = """
CREATE TABLE players (id bigint PRIMARY KEY);
CREATE TABLE items (id bigserial PRIMARY KEY, player bigint NOT NULL, name text);
CREATE TABLE orders (player bigint NOT NULL REFERENCES players ON DELETE CASCADE);
"""
CALL, ADD_ITEM, ORDER = "SELECT supply({0})", "INSERT INTO items (player) VALUES ({0})", "INSERT INTO orders VALUES ({0})"
ON_ITEM = "BEFORE INSERT ON items"
SUPPLYING_CODE = {
    "comment in an insert": (routine("INSERT INTO items (player, -- the owner (key)\n id) VALUES (who, -1)"), CALL),
    "semicolon in a string": (routine("UPDATE items SET name = 'a;b', id = -1 WHERE player = who"), f"{ADD_ITEM}; {CALL}"),
    "changed default": ("ALTER TABLE items ALTER id SET DEFAULT -1;" + routine("INSERT INTO items (player) VALUES (who)"), CALL),
    "comment before an assignment": (trigger(ON_ITEM, "-- the old id\n NEW.id := -1"), ADD_ITEM),
    "select into": (trigger(ON_ITEM, "SELECT 'sword', -1 INTO STRICT NEW.name, NEW.id"), ADD_ITEM),
    "another row": (trigger(ON_ITEM, "other := NEW; other.id := -1; RETURN other"), ADD_ITEM),
    "two triggers": (
        trigger(ON_ITEM, "NEW.id := -1")
        + ";"
        + trigger("AFTER INSERT ON orders", "INSERT INTO items (player) VALUES (NEW.player)", name="deliver"),
        ORDER,
    ),
    "deferred trigger": (
        trigger("AFTER INSERT ON orders INITIALLY DEFERRED", "INSERT INTO items VALUES (-1, NEW.player)", "CONSTRAINT TRIGGER"),
        ORDER,
    ),
    "cascade": (trigger("AFTER DELETE ON orders", "INSERT INTO items VALUES (-1, OLD.player)"), "DELETE FROM players WHERE id = {0}"),
}


@pytest.fixture(scope="module")
def game(server, tmp_path_factory):
    tables = {"items": {"key": "player"}, "orders": {"key": "player"}}
    database = ShardedDatabase(tmp_path_factory.mktemp("code"), {"a": server, "b": server}, tables=tables).init(CODE_SCHEMA)
    ann, bob = next(database.keys_on("a")), next(database.keys_on("b"))
    with database.router() as running:
        running.query(f"INSERT INTO players VALUES ({ann}), ({bob}); INSERT INTO items VALUES (-1, {ann}); {ORDER.format(bob)}")
        yield database, running, bob


@pytest.mark.parametrize("case", SUPPLYING_CODE)
def test_server_side_code_cannot_repeat_an_id(game, case):
    _, router, bob = game
    definition, statement = SUPPLYING_CODE[case]
    with pytest.raises(UniqueViolation, match="items_pkey"):
        router.query(f"{definition}; {statement.format(bob)}")


def test_change_of_type_cannot_repeat_an_id(game):
    _, router, bob = game
    with pytest.raises(UniqueViolation):
        router.query(f"INSERT INTO items VALUES (-101, {bob}); ALTER TABLE items ALTER id TYPE int USING mod(id, 100)")


def test_code_that_leaves_ids_to_the_database_needs_no_check(game):
    database, router, _ = game
    router.query(trigger(ON_ITEM, "NEW.name := 'No. ' || NEW.id", name="label"))
    router.query(trigger("AFTER DELETE ON orders", "INSERT INTO items (player) VALUES (OLD.player)", name="refund"))
    assert "supplies_ids" not in database.shard_map().schema.usage(["players", "items", "orders"]).traits


def test_copy_cannot_repeat_an_id(router, users):
    chat = uuid.uuid4()
    with pytest.raises(UniqueViolation), router.connect() as connection, connection.cursor().copy(COPY) as copy:
        copy.write(f"{chat}\t{users[0]}\n{chat}\t{users[2]}\n")
    assert owners(router, chat) == []


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ"])
@pytest.mark.parametrize("other", [1, 2], ids=["same shard", "other shard"])
def test_one_of_two_concurrent_suppliers_wins(database, router, users, other, level):
    chat = uuid.uuid4()

    def supply_too():
        with router.connect() as connection:
            connection.execute(f"BEGIN ISOLATION LEVEL {level}")
            connection.execute(OPEN, {"id": chat, "user": users[other]})
            connection.execute("COMMIT")

    with ThreadPoolExecutor(1) as pool, router.connect() as first:
        first.execute("BEGIN")
        first.execute(OPEN, {"id": chat, "user": users[0]})
        second = pool.submit(supply_too)
        wait_until(lambda: database.direct("a", "SELECT 1 FROM pg_stat_activity WHERE wait_event = 'transactionid'"), "the second to wait")
        failures = []
        for finish in (lambda: first.execute("COMMIT"), second.result):
            try:
                finish()
            except (UniqueViolation, psycopg.errors.SerializationFailure) as error:
                failures.append(error)
    assert len(failures) + len(owners(router, chat)) == 2
    assert failures


def test_own_ids_upserts_and_a_change_of_owner_work(router, users):
    chat = uuid.uuid4()
    for title in ("first", "second"):
        upsert = "INSERT INTO chats VALUES (%s, %s, %s) ON CONFLICT (id) DO UPDATE SET id = excluded.id, title = excluded.title"
        router.query(upsert, [chat, users[0], title])
    with router.connect() as connection, connection.transaction():
        connection.execute("INSERT INTO chats SELECT id, %s, title FROM chats WHERE id = %s", [users[2], chat])
        connection.execute("DELETE FROM chats WHERE id = %s AND user_id = %s", [chat, users[0]])
    assert router.query("SELECT user_id, title FROM chats WHERE id = %s", [chat]) == [(users[2], "second")]


def test_sequence_skips_a_supplied_id(router, users):
    [(last,)] = router.query(POST, [users[2]])
    router.query("INSERT INTO messages (id, user_id) VALUES (%s, %s)", [last + 64, users[0]])
    assert router.query(POST, [users[2]]) == [(last + 128,)]


def test_primary_key_cannot_be_added_over_duplicates_and_dumps_restore(server, tmp_path, router, users):
    router.query(OPEN, {"id": uuid.uuid4(), "user": users[2]})
    dump = subprocess.check_output([require_program("pg_dump"), router.database_url()])
    with ShardedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES).init().router() as restored:
        subprocess.run(
            [require_program("psql"), "-qv", "ON_ERROR_STOP=1", restored.database_url()], input=dump, check=True, capture_output=True
        )
        assert restored.query("TABLE chats ORDER BY id") == router.query("TABLE chats ORDER BY id")
        restored.query("ALTER TABLE chats DROP CONSTRAINT chats_pkey")
        restored.query("INSERT INTO chats SELECT id, user_id + 1 FROM chats")
        with pytest.raises(UniqueViolation):
            restored.query("ALTER TABLE chats ADD PRIMARY KEY (id)")


def test_stored_values_do_not_depend_on_output_settings(router):
    sent = datetime.datetime(2026, 1, 2, 3, 4, 5, tzinfo=datetime.UTC)
    values = (1234567.0, sent, datetime.timedelta(days=-1, hours=2), [1767225600.123456])
    with router.connect() as connection:
        # The abbreviation IST is read back as Israel's.
        connection.execute("SET extra_float_digits = 0; SET DateStyle = 'SQL, DMY'; SET TimeZone = 'Asia/Kolkata'")
        connection.execute("SET IntervalStyle = sql_standard")
        rows = ", ".join(f"({user}, %s, %s, %s, %s)" for user in range(100, 108))
        connection.execute(f"INSERT INTO messages (user_id, score, sent, took, scores) VALUES {rows}", values * 8)
        connection.execute(
            "INSERT INTO messages (user_id, score, sent, took, scores) "
            "SELECT user_id + 10, score, sent, took, scores FROM messages WHERE user_id >= 100 ORDER BY id LIMIT 100"
        )
    assert router.query("SELECT score, sent, took, scores FROM messages WHERE user_id >= 100") == [values] * 16


@pytest.mark.parametrize(
    "statements",
    [
        ["INSERT INTO audit DEFAULT VALUES RETURNING message"],
        ["TABLE newest"],
        ["SELECT latest()"],
        ["INSERT INTO messages (user_id) SELECT {user} WHERE false", "SELECT lastval()"],
        ["INSERT INTO tags VALUES (-1) ON CONFLICT DO NOTHING", "SELECT currval('messages_id_seq')"],
    ],
)
def test_session_never_gets_another_users_last_value(router, users, statements):
    with router.connect() as ann, router.connect() as bob:
        for _ in range(2):  # the second takes the fast path
            ann.execute(POST, [users[0]])
            for statement in statements[:-1]:
                bob.execute(statement.format(user=users[1]))
            with pytest.raises(ObjectNotInPrerequisiteState):
                bob.execute(statements[-1])


def test_session_gets_its_own_last_value(router, users):
    with router.connect() as connection:
        with connection.transaction():
            own = connection.execute(POST, [users[0]]).fetchone()
            assert connection.execute("INSERT INTO audit DEFAULT VALUES RETURNING message").fetchone() == own
            assert connection.execute("TABLE newest").fetchone() == own
        for _ in range(2):
            own = connection.execute("INSERT INTO tags (name) VALUES ('a'), ('b') RETURNING id").fetchall()[-1]
            assert connection.execute("SELECT lastval()").fetchone() == own
