"""Row locks in a query that joins a sharded table to a reference table."""

import psycopg
import pytest

from tests.harness.postgres.sharded import ShardedDatabase

SCHEMA = """
CREATE TABLE people (id int PRIMARY KEY, name text);
CREATE TABLE jobs (person int PRIMARY KEY REFERENCES people, rank int);
INSERT INTO people SELECT n, 'p' || n FROM generate_series(1, 8) n;
"""
JOINED = "SELECT name FROM jobs j JOIN people p ON p.id = j.person"


@pytest.fixture(scope="module")
def router(server, tmp_path_factory):
    database = ShardedDatabase(tmp_path_factory.mktemp("database"), {"a": server, "b": server}, tables={"jobs": {"key": "person"}})
    with database.init(SCHEMA, 2).router() as running:
        running.query("INSERT INTO jobs SELECT n, -n FROM generate_series(1, 8) n")
        yield running


def test_for_update_of_locks_the_sharded_rows_only(router):
    with router.connect() as db, router.connect() as other:
        with db.transaction():
            assert db.execute(f"{JOINED} WHERE rank < -2 ORDER BY rank FOR UPDATE OF j").fetchall() == [(f"p{n}",) for n in range(8, 2, -1)]
            assert sorted(other.execute(f"{JOINED} FOR UPDATE OF j SKIP LOCKED")) == [("p1",), ("p2",)]
            assert len(other.execute("SELECT FROM people FOR UPDATE NOWAIT").fetchall()) == 8
        assert other.execute(f"{JOINED} ORDER BY rank LIMIT 1 FOR UPDATE OF j NOWAIT").fetchall() == [("p8",)]
        for locks in ("FOR UPDATE", "FOR UPDATE OF p", "FOR UPDATE OF j, p", "FOR UPDATE OF j FOR SHARE OF p"):
            with pytest.raises(psycopg.errors.FeatureNotSupported, match="cannot lock rows"):
                db.execute(f"{JOINED} {locks}")


def test_locks_on_a_reference_row_conflict_whichever_shard_takes_them(router):
    with router.connect() as db, router.connect() as other:
        for person in range(1, 9):
            alone, joined = "SELECT name FROM people WHERE id = %s FOR UPDATE", f"{JOINED} WHERE person = %s FOR UPDATE"
            for first, second in ((alone, joined), (joined, alone)):
                with db.transaction():
                    assert db.execute(first, [person]).fetchall() == [(f"p{person}",)]
                    with pytest.raises(psycopg.errors.LockNotAvailable):
                        other.execute(f"{second} NOWAIT", [person])
        assert db.execute(f"{JOINED} WHERE person = 1 FOR UPDATE OF j SKIP LOCKED").fetchall() == [("p1",)]
        with pytest.raises(psycopg.errors.FeatureNotSupported, match="cannot lock rows of the reference table"):
            db.execute(f"{JOINED} WHERE person = 1 FOR UPDATE SKIP LOCKED")
