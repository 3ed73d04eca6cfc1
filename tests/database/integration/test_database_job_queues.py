"""Workers claim rows with SKIP LOCKED, without naming a shard key."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import asyncpg
import psycopg
import pytest

from tests.harness.postgres.sharded import ShardedDatabase

JOBS = 60
NEXT = "SELECT id FROM jobs WHERE state = 'new' AND due <= clock_timestamp() ORDER BY rank LIMIT %s FOR UPDATE SKIP LOCKED"
CLAIMS = {
    "select": NEXT.replace("SELECT id", "SELECT rank"),
    "update": f"UPDATE jobs SET state = 'running' WHERE id IN ({NEXT}) RETURNING rank",
    "with": f"WITH next AS ({NEXT}) UPDATE jobs SET state = 'running' FROM next WHERE jobs.id = next.id RETURNING rank",
    "delete": f"DELETE FROM jobs WHERE id = ANY (ARRAY({NEXT})) RETURNING rank",
}


@pytest.fixture(scope="module")
def running(server, tmp_path_factory):
    database = ShardedDatabase(tmp_path_factory.mktemp("database"), {"a": server, "b": server}, tables={"jobs": {"key": "tenant"}})
    with database.init(buckets=4).router() as router:
        router.query("CREATE TABLE jobs (id bigserial PRIMARY KEY, tenant text, rank int, state text DEFAULT 'new', due timestamptz)")
        yield router
        assert router.event("database_session_failed") is None


@pytest.fixture
def router(running):
    running.query("DELETE FROM jobs")
    running.query(rf"""INSERT INTO jobs (tenant, rank, due) SELECT 'a "b\, ' || n % 7, n, '2020-01-01' FROM generate_series(1, {JOBS}) n""")
    return running


@pytest.mark.parametrize("cursor", [psycopg.Cursor, psycopg.ClientCursor], ids=["parameters", "literals"])
@pytest.mark.parametrize("form", CLAIMS)
def test_each_worker_locks_only_the_next_jobs(router, form, cursor):
    with ExitStack() as stack:
        taken = 0
        for count in (1, 1, 3, 0, 25, 1, 100, 1):
            worker = stack.enter_context(router.connect(autocommit=False, cursor_factory=cursor))
            assert sorted(worker.execute(CLAIMS[form], [count])) == [(rank + 1,) for rank in range(taken, min(taken + count, JOBS))]
            taken += count


def test_unordered_claim_locks_only_what_it_returns(router):
    with router.connect(autocommit=False) as worker:
        assert len(worker.execute("SELECT * FROM jobs LIMIT 2 FOR UPDATE SKIP LOCKED").fetchall()) == 2
        assert len(router.query("SELECT id FROM jobs FOR UPDATE SKIP LOCKED")) == JOBS - 2


def test_offset_is_respected(router):
    with router.connect(cursor_factory=psycopg.ClientCursor) as db:
        query = "SELECT rank FROM jobs ORDER BY rank LIMIT 1 OFFSET %s FOR UPDATE SKIP LOCKED"
        assert [db.execute(query, [offset]).fetchall() for offset in (0, 5)] == [[(1,)], [(6,)]]


@pytest.mark.parametrize("policy", ["SKIP LOCKED", pytest.param("", marks=pytest.mark.slow)])
def test_concurrent_workers_take_every_job_once(router, policy):
    def work(_):
        with router.connect() as worker:
            claim = CLAIMS["update"].replace("SKIP LOCKED", policy).replace("IN (", "= (")
            return [rank for (rank,) in iter(lambda: worker.execute(claim, [1]).fetchone(), None)]

    with ThreadPoolExecutor(4) as pool:
        assert sorted(rank for ranks in pool.map(work, range(4)) for rank in ranks) == list(range(1, JOBS + 1))


def test_claim_with_binary_parameters(router):
    async def claim():
        connection = await asyncpg.connect(router.database_url())
        try:
            return [sorted(row["rank"] for row in await connection.fetch(CLAIMS["with"].replace("%s", "$1"), 2)) for _ in range(2)]
        finally:
            await connection.close()

    assert asyncio.run(claim()) == [[1, 2], [3, 4]]


def test_correlated_claim_is_refused(router):
    with pytest.raises(psycopg.errors.FeatureNotSupported, match="outer query"):
        router.query("DELETE FROM jobs j WHERE id = (SELECT id FROM jobs WHERE rank < j.rank LIMIT 1 FOR UPDATE SKIP LOCKED)")
