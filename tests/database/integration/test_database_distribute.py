"""Schemas that an ordinary role created through the router: distributing their tables, and adding shards afterwards."""

from concurrent.futures import ThreadPoolExecutor
from threading import Event

import psycopg
import pytest

from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.wait import BOUND_S, wait_until

SCHEMA = """
CREATE TYPE tone AS ENUM ('calm');
CREATE TABLE people (id int PRIMARY KEY);
CREATE TABLE chats (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, person int NOT NULL REFERENCES people, tone tone DEFAULT 'calm');
CREATE TABLE turns (id serial PRIMARY KEY, person int, chat bigint REFERENCES chats, number int,
    twice int GENERATED ALWAYS AS (2 * number) STORED);
CREATE INDEX by_number ON turns (number);
INSERT INTO people SELECT generate_series(1, 16);
INSERT INTO chats (person) SELECT id FROM people;
INSERT INTO turns (person, chat, number) SELECT person, id, 0 FROM chats;
"""
SAY = "INSERT INTO turns (person, chat, number) SELECT person, id, %s FROM chats WHERE person = %s"


@pytest.fixture(scope="module")
def owner(server):
    server.query("CREATE ROLE owner LOGIN PASSWORD 'owner'")
    return {"user": "owner", "password": "owner"}


@pytest.mark.slow
def test_describing_a_statement_waits_for_the_copy_of_its_table(server, tmp_path):
    """Otherwise it would lock its tables one by one, as the copy does."""
    database = ShardedDatabase(tmp_path, {"a": server}, queue_timeout="100ms").init(SCHEMA, 2)
    with database.cluster() as cluster:
        cluster.publish(distributing=("chats",))
        with database.router() as router, router.connect() as db:
            db.pgconn.prepare(b"", b"TABLE chats")
            assert b"an operation is copying" in db.pgconn.describe_prepared(b"").error_message


@pytest.mark.slow
def test_table_in_use_is_distributed_and_keeps_its_order_across_moves(server, owner, tmp_path):
    database = ShardedDatabase(tmp_path, {"a": server, "b": server}).init(buckets=4)
    done, said = Event(), []

    def keep_talking():
        with router.connect(**owner) as connection:
            while not done.wait(0.01):
                person = 1 + len(said) % 16
                assert connection.execute(SAY, (len(said) + 1, person)).rowcount == 1
                connection.execute("INSERT INTO people VALUES (%s)", [100 + len(said)])
                said.append(person)

    def wait_for_turns():
        goal = len(said) + 16
        wait_until(lambda: len(said) >= goal or talking.done(), "more turns")

    with database.router() as router, router.connect(**owner) as db, ThreadPoolExecutor() as threads:
        router.query("GRANT CREATE ON SCHEMA public TO owner")
        db.execute(SCHEMA)
        talking = threads.submit(keep_talking)
        try:
            database.section["tables"] = {"chats": {"key": "person"}}
            assert "would span shards" in database.run("distribute", status=1)
            database.section["tables"] |= {"turns": {"key": "person"}}
            notes = database.run("distribute")
            assert "chats: sharded by person, 16 rows verified" in notes and "people is now a reference table" in notes
            wait_for_turns()
            database.direct("b", "SELECT nextval('turns_id_seq') FROM generate_series(1, 1000)")  # a busier shard
            wait_for_turns()
            database.configure_shard("c", server)
            database.run("add", "c")
            database.run("drain", "b")
            wait_for_turns()
        finally:
            done.set()
        talking.result(BOUND_S)
        histories = db.execute("SELECT array_agg(number ORDER BY id) FROM turns GROUP BY person").fetchall()
        assert all(numbers == sorted(numbers) for (numbers,) in histories)
        assert db.execute("SELECT count(*), count(DISTINCT id + 0) FROM turns").fetchone() == (16 + len(said),) * 2
        assert database.direct("c", "SELECT count(*) FROM people") == [(16 + len(said),)]
        db.execute("ALTER TABLE turns ADD CONSTRAINT small CHECK (number < 1000000)")
        with pytest.raises(psycopg.errors.CheckViolation, match='relation "turns" violates check constraint "small"'):
            db.execute(SAY, (1000000, next(database.keys_on("c"))))
        with pytest.raises(psycopg.errors.FeatureNotSupported, match="cannot update the shard key"):
            db.execute("UPDATE chats SET person = 1")
    database.assert_clean()


@pytest.mark.slow
def test_many_sharded_tables_do_not_exhaust_the_lock_table(server, tmp_path):
    names = [f"table_{number}" for number in range(40)]
    database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables={name: {"key": "k"} for name in names}).init(buckets=64)
    with database.router() as router, router.connect() as db:
        for name in [*names, "settings"]:
            db.execute(f"CREATE TABLE {name} (k int PRIMARY KEY, body text)")
        database.run("migrate", database.file("1.sql", "ALTER TABLE settings ADD one int"))
        db.execute("ALTER TABLE settings ADD two int")
        assert [column.name for column in db.execute("TABLE settings").description] == ["k", "body", "one", "two"]
