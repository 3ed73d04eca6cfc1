"""Views of sharded tables: their routing, privileges and refusals. test_database_like_postgresql.py compares their results."""

import psycopg
import pytest

from agent.database.admin import operations
from tests.harness.postgres.sharded import ShardedDatabase

SCHEMA = """
CREATE TABLE notes (id serial PRIMARY KEY, owner int, n int);
INSERT INTO notes (owner, n) SELECT n % 10, n FROM generate_series(1, 40) n;
CREATE VIEW totals AS SELECT owner AS who, sum(n) AS total FROM notes GROUP BY owner;
CREATE VIEW overall AS SELECT sum(total)::int AS total FROM totals;
GRANT SELECT ON totals TO reporter;
"""


@pytest.fixture(scope="module")
def database(server, tmp_path_factory):
    return ShardedDatabase(tmp_path_factory.mktemp("database"), {"a": server, "b": server}, tables={"notes": {"key": "owner"}}).init(
        buckets=4
    )


@pytest.fixture(scope="module")
def router(database):
    with database.router() as running:
        running.query("CREATE ROLE reporter LOGIN PASSWORD 'reporter'")
        running.query(SCHEMA)
        yield running


def test_view_with_the_key_is_routed_like_a_table_and_has_its_owners_privileges(router):
    with router.connect(user="reporter", password="reporter") as db:
        before = router.metric("pilotfish_database_statements_total", route="cross_shard")
        assert [db.execute("SELECT total FROM totals WHERE who = %s", [who]).fetchone()[0] for who in range(1, 10)] == [*range(64, 100, 4)]
        assert router.metric("pilotfish_database_statements_total", route="cross_shard") == before
        assert db.execute("SELECT who FROM totals ORDER BY total DESC LIMIT 2").fetchall() == [(0,), (9,)]
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            db.execute("TABLE notes")


@pytest.mark.parametrize(
    "statement",
    [
        "DELETE FROM totals",
        "COPY totals FROM STDIN",
        "CREATE TABLE IF NOT EXISTS copied AS TABLE overall",
        "CREATE MATERIALIZED VIEW frozen AS TABLE totals",
        "CREATE TEMP VIEW mine AS TABLE overall",
        "CREATE TEMP TABLE totals ()",
        "CREATE SCHEMA other; CREATE TABLE other.totals ()",
        "CREATE SCHEMA other; CREATE VIEW other.everything AS TABLE notes",
        "DO 'BEGIN PERFORM * FROM overall; END'",
        "CREATE FUNCTION counted() RETURNS int RETURN (TABLE overall); SELECT counted()",
        "ALTER TABLE notes ENABLE ROW LEVEL SECURITY; TABLE overall",
    ],
)
def test_use_that_would_see_one_shard_is_refused(router, statement):
    with pytest.raises(psycopg.errors.FeatureNotSupported):
        router.query(statement)


@pytest.mark.slow
def test_added_shard_gets_the_views_and_a_move_counts_rows_once(server, database, router):
    def check(move, step):
        if step in ("copy", "verify", "clean up", "done"):
            assert router.query("TABLE overall") == router.query("SELECT sum(total) FROM totals") == [(820,)]

    database.configure_shard("c", server)
    with database.cluster() as cluster:
        operations.start_add(cluster, "c", operations.plan_add(cluster, "c"))
        operations.run_pending(cluster, check)
    assert database.direct("c", "TABLE totals")
