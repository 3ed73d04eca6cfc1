"""A migration of unsharded tables updates only their part of the shard map."""

import msgspec

from agent.database.sql.shard_map import Schema
from tests.harness.postgres.sharded import ShardedDatabase


def test_migration_of_unsharded_tables_does_not_describe_the_whole_schema(server, tmp_path):
    database = ShardedDatabase(tmp_path, dict.fromkeys("ab", server), tables={"notes": {"key": "k"}})
    database.init("CREATE TABLE notes (k int); CREATE TABLE older (z int, a int)", 2)
    for shard in "ab":
        database.direct(shard, "ALTER FUNCTION pilotfish.schema_document RENAME TO whole_schema")
        database.direct(shard, "CREATE FUNCTION pilotfish.schema_document(int) RETURNS json LANGUAGE plpgsql AS 'BEGIN ASSERT false; END'")
    with database.router() as router, router.connect() as db, db.transaction():
        db.execute("CREATE TABLE newer (z bigserial PRIMARY KEY, a text); CREATE INDEX ON newer (a)")
        db.execute("DO $$BEGIN ALTER TABLE older ADD m bigint REFERENCES newer; END$$")
    for shard in "ab":
        [texts] = database.direct(shard, "SELECT document::json ->> 'schema', pilotfish.whole_schema(0)::text FROM pilotfish.map")
        stored, whole = (msgspec.json.decode(text, type=Schema) for text in texts)
        assert stored.tables == whole.tables
        assert list(stored.tables["older"].columns) == ["z", "a", "m"]
        assert "newer" in stored.relations
