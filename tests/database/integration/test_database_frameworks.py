"""What frameworks send: bulk statements, large values, their own UUIDs, sequence resets and ANALYZE."""

import uuid

import psycopg
import pytest

from agent.database.sql.shard_map import REVISION
from loadtest.harness.processes import free_port
from tests.harness.postgres.sharded import Router, ShardedDatabase
from tests.harness.wait import wait_until

SCHEMA = """
CREATE TABLE scores (user_id bigint, id bigserial PRIMARY KEY, mark varchar(20) DEFAULT 'none', points int, at timestamptz DEFAULT now());
CREATE TABLE users (id bigserial PRIMARY KEY, name text);
CREATE TABLE notes (id uuid NOT NULL PRIMARY KEY, user_id bigint NOT NULL, body text);
"""
TABLES = {"scores": {"key": "user_id"}, "users": {"key": "id"}, "notes": {"key": "user_id"}}


@pytest.fixture(scope="module")
def database(server, tmp_path_factory):
    return ShardedDatabase(tmp_path_factory.mktemp("database"), {"a": server, "b": server}, tables=TABLES).init(SCHEMA)


@pytest.fixture(scope="module")
def router(database):
    with Router({"database": database.section}, environ={"PILOTFISH_MEMORY_LIMIT": "256MiB"}) as running:
        yield running
        assert running.event("database_session_failed") is None


@pytest.fixture
def db(router):
    with router.connect() as connection:
        connection.execute("DELETE FROM scores; DELETE FROM notes")
        yield connection


@pytest.mark.slow
@pytest.mark.parametrize("users", [1, 50])
def test_a_bulk_insert_stores_each_value_and_returns_rows_in_order(db, users):
    marks = {"DEFAULT": "none", "'it''s; (a)'": "it's; (a)", "NULL": None, "-5": "-5", r"E'\\'": "\\"}
    rows = [(number % users, list(marks)[number % 5], -number) for number in range(40_000)]
    values = ",".join(f"({user},DEFAULT,{mark},{points},CURRENT_TIMESTAMP)" for user, mark, points in rows)
    returned = db.execute(f"INSERT INTO scores VALUES {values} RETURNING user_id, mark, points;").fetchall()
    assert returned == [(user, marks[mark], points) for user, mark, points in rows]
    wanted = ",".join(str(-number) for number in range(0, 200_000, 2))
    assert db.execute(f"SELECT count(*) FROM scores WHERE points IN ({wanted})").fetchone() == (20_000,)
    assert db.execute(f"DELETE FROM scores WHERE user_id IN ({wanted})").rowcount == 40_000 // users


def test_bulk_statements_that_the_router_rewrites(db):
    names = [f"user {number}" for number in range(300)]
    created = db.execute(f"INSERT INTO users (name) VALUES {', '.join(['(%s)'] * 300)} RETURNING id, name", names).fetchall()
    assert [name for _, name in created] == names
    assert db.execute("SELECT name FROM users WHERE id = %s", (created[-1][0],)).fetchone() == (names[-1],)
    ids = [uuid.uuid4() for _ in names]
    upsert = f"INSERT INTO notes VALUES {', '.join(['(%s, %s, %s)'] * 300)} ON CONFLICT (id) DO UPDATE SET body = excluded.body"
    for body in ("first", "second"):
        db.execute(upsert, [value for user, one in enumerate(ids) for value in (one, user, body)])
    changes = ", ".join(f"({user}, 'third')" for user in range(100))
    db.execute(f"UPDATE notes SET body = v.body FROM (VALUES {changes}) v (user_id, body) WHERE notes.user_id = v.user_id")
    assert db.execute("SELECT body, count(*) FROM notes GROUP BY 1 ORDER BY 1").fetchall() == [("second", 200), ("third", 100)]


def test_a_message_over_the_limit_fails_its_statement_and_not_the_connection(db):
    assert db.execute("SELECT length(%s::text)", ("x" * 5_000_000,)).fetchone() == (5_000_000,)
    with pytest.raises(psycopg.errors.ProgramLimitExceeded, match="parameters exceed 16 MiB"):
        db.execute("SELECT length(%s::text)", ("x" * 70_000_000,))
    with pytest.raises(psycopg.errors.ProgramLimitExceeded, match="text exceeds 8 MiB"):
        db.execute(f"SELECT '{'x' * 9_000_000}'")
    assert db.execute("SELECT 1").fetchone() == (1,)


def test_a_uuid_from_the_application_stays_unique(database, db):
    same = uuid.uuid4()
    db.execute("INSERT INTO notes VALUES (%s, %s)", (same, next(database.keys_on("a"))))
    for other in (next(database.keys_on("a", 100)), next(database.keys_on("b"))):
        with pytest.raises(psycopg.errors.UniqueViolation):
            db.execute("INSERT INTO notes VALUES (%s, %s)", (same, other))


def test_setval_repeats_no_id_and_still_moves_forward(db):
    for first in (0, 50):
        db.execute("SELECT setval(pg_get_serial_sequence('scores', 'id'), 1, false)")
        db.execute("INSERT INTO scores (user_id) SELECT generate_series(%s::int, %s::int)", (first, first + 49))
        if not first:
            db.execute("SELECT setval('scores_id_seq', (SELECT min(id) FROM scores))")
    assert db.execute("SELECT count(DISTINCT id) FROM scores").fetchone() == (100,)
    db.execute("SELECT setval('scores_id_seq', 9000000)")
    ids = db.execute("INSERT INTO scores (user_id) SELECT generate_series(0, 9) RETURNING id").fetchall()
    assert all(9_000_000 < one < 9_001_000 for (one,) in ids)


def test_an_open_analyze_blocks_no_read(database, router, db):
    with router.connect(autocommit=False) as migration:
        migration.execute("SET LOCAL lock_timeout = '30s'; ANALYZE")
        assert db.execute("SELECT count(*) FROM scores").fetchone() == (0,)
        with psycopg.connect(database.section["shards"]["b"]) as part:
            part.execute("SELECT pilotfish.change_commit_mark()")
            assert database.direct("b", "SELECT pilotfish.commit_mark()") == [(None,)]


@pytest.mark.slow
def test_shards_of_the_last_revision_are_served_and_then_migrated(server, tmp_path):
    database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables=TABLES).init(SCHEMA)
    for shard in "ab":
        database.direct(shard, "DROP FUNCTION pilotfish.generates_widened_ids")
        database.direct(shard, "UPDATE pilotfish.map SET document = jsonb_set(document::jsonb, '{schema,revision}', '4')::text")
    with database.router(
        {"control": {"coordinators": [f"127.0.0.1:{free_port()}"], "security": {"plaintext": True}}}
    ) as without_supervisor:
        without_supervisor.query("INSERT INTO scores (user_id) SELECT generate_series(0, 9)")
        assert database.shard_map().schema.revision == 4
        with database.router():
            wait_until(lambda: database.shard_map().schema.revision == REVISION, "the migration")
        assert database.direct("b", "SELECT pilotfish.generates_widened_ids('scores_id_seq')") == [(True,)]
        without_supervisor.query("INSERT INTO scores (user_id) SELECT generate_series(0, 9)")
        assert without_supervisor.query("SELECT count(*) FROM scores") == [(20,)]
