"""Row locks in a query that joins a sharded table to a reference table without naming a shard key."""

import psycopg
import pytest

from tests.harness.postgres.sharded import ShardedDatabase

SCHEMA = """
CREATE TABLE people (id int PRIMARY KEY, name text);
CREATE TABLE jobs (person int PRIMARY KEY REFERENCES people, rank int);
INSERT INTO people SELECT n, 'p' || n FROM generate_series(1, 8) n;
INSERT INTO jobs SELECT n, -n FROM generate_series(1, 8) n;
"""
JOINED = "SELECT name FROM jobs j JOIN people p ON p.id = j.person"


@pytest.mark.slow
def test_for_update_of_locks_the_sharded_rows_only(server, tmp_path):
    database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables={"jobs": {"key": "person"}}).init(buckets=4)
    with database.router() as router, router.connect() as db, router.connect() as other:
        db.execute(SCHEMA)
        with db.transaction():
            assert db.execute(f"{JOINED} WHERE rank < -2 ORDER BY rank FOR UPDATE OF j").fetchall() == [(f"p{n}",) for n in range(8, 2, -1)]
            assert sorted(other.execute(f"{JOINED} FOR UPDATE OF j SKIP LOCKED")) == [("p1",), ("p2",)]
            assert len(other.execute("SELECT FROM people FOR UPDATE NOWAIT").fetchall()) == 8
        assert other.execute(f"{JOINED} ORDER BY rank LIMIT 1 FOR UPDATE OF j NOWAIT").fetchall() == [("p8",)]
        for locks in ("FOR UPDATE", "FOR UPDATE OF p", "FOR UPDATE OF j, p", "FOR UPDATE OF j FOR SHARE OF p"):
            with pytest.raises(psycopg.errors.FeatureNotSupported, match="cannot lock rows"):
                db.execute(f"{JOINED} {locks}")
    database.assert_clean()
