"""User-defined types, whose OIDs the router compares between shards after each schema change."""

import asyncio

import asyncpg

from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.wait import BOUND_S


def test_first_read_of_several_shards_after_a_migration_returns_every_row(server, tmp_path):
    database = ShardedDatabase(tmp_path, {"a": server, "b": server, "c": server}, tables={"notes": {"key": "k"}}).init(buckets=4)

    async def migrate_and_read(url):
        db = await asyncpg.connect(url)
        try:
            await db.execute("CREATE TYPE tone AS ENUM ('calm'); CREATE TABLE notes (k int PRIMARY KEY, tone tone DEFAULT 'calm')")
            await db.execute("INSERT INTO notes (k) SELECT generate_series(1, 16)")
            for number, order in enumerate(["", "ORDER BY k"]):
                await db.execute(f"ALTER TABLE notes ADD seen_{number} bool")
                # The delay keeps the home shard busy while the router needs its types for the others.
                rows = await db.fetch(f"SELECT k, tone FROM notes WHERE pg_sleep(0.02 + 0 * k)::text = '' {order}")
                assert sorted(map(tuple, rows)) == [(k, "calm") for k in range(1, 17)]
        finally:
            db.terminate()

    with database.router() as router:
        asyncio.run(asyncio.wait_for(migrate_and_read(router.database_url()), BOUND_S))


def test_result_columns_name_the_home_shards_tables(server, tmp_path):
    """pgjdbc looks these up in the catalogs, for metadata and updatable result sets."""
    database = ShardedDatabase(tmp_path, dict.fromkeys("ab", server), tables={"notes": {"key": "k"}}).init(buckets=2)
    with database.router() as router, router.connect() as db:
        db.execute("CREATE TABLE notes (k int, gone int, body text); ALTER TABLE notes DROP gone")
        [(oid,)] = db.execute("SELECT 'notes'::regclass::oid")
        for shard in "abb":  # the repetition takes the fast path
            result = db.execute("SELECT body, k, 1 FROM notes WHERE k = %s", [next(database.keys_on(shard))]).pgresult
            assert [(result.ftable(column), result.ftablecol(column)) for column in range(3)] == [(oid, 3), (oid, 1), (0, 0)]
        [(document,)] = database.direct("b", "SELECT document::json -> 'schema' FROM pilotfish.map")
        assert document["origins"]["notes"][0] == oid
