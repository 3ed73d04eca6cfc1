"""A new shard gets the current schema, whatever migrations led to it."""

import subprocess

import pytest

from agent.database.admin import operations
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.programs import require_program

MIGRATIONS = """
DO $$BEGIN CREATE TYPE stage AS ENUM ('draft'); EXCEPTION WHEN duplicate_object THEN NULL; END$$
ALTER TYPE stage ADD VALUE 'review' BEFORE 'draft'
CREATE ROLE intern
CREATE ROLE editor
CREATE SCHEMA "Other one" AUTHORIZATION editor; CREATE EXTENSION citext VERSION '1.6'; CREATE COLLATION plain (locale = 'C')
CREATE FUNCTION short(text) RETURNS bool IMMUTABLE RETURN length($1) < 9; REVOKE ALL ON FUNCTION short FROM PUBLIC
CREATE DOMAIN code AS varchar(9) COLLATE plain DEFAULT 'x' NOT NULL CHECK (short(VALUE)); CREATE TYPE pair AS (a code, b stage[])
CREATE TABLE kinds (id int GENERATED ALWAYS AS IDENTITY (START 5) PRIMARY KEY, name citext UNIQUE); INSERT INTO kinds (name) VALUES ('a')
CREATE TABLE posts (id bigserial PRIMARY KEY, author int, stage stage DEFAULT 'review', code code, kind int REFERENCES kinds, gone int)
ALTER TABLE posts DROP gone, ADD body text COLLATE "C" CHECK (short(body)), ADD size int GENERATED ALWAYS AS (length(body)) STORED
ALTER TABLE posts ADD parent bigint REFERENCES posts ON DELETE SET NULL, ALTER body SET STORAGE external
CREATE INDEX by_body ON posts (lower(body)) WHERE size > 1; CREATE STATISTICS mixed ON author, kind FROM posts
GRANT SELECT ON posts TO intern; REVOKE SELECT ON posts FROM intern
DROP ROLE intern
GRANT SELECT, UPDATE (body) ON posts TO editor WITH GRANT OPTION; GRANT USAGE ON SEQUENCE kinds_id_seq TO editor
ALTER TABLE posts ENABLE ROW LEVEL SECURITY; CREATE POLICY own ON posts AS RESTRICTIVE FOR UPDATE TO editor USING (author = 1)
CREATE FUNCTION tell() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN PERFORM pg_notify('posts', ''); RETURN NEW; END$$
CREATE TRIGGER tell AFTER INSERT ON posts FOR EACH ROW EXECUTE FUNCTION tell()
CREATE TRIGGER tell AFTER INSERT ON kinds FOR EACH ROW EXECUTE FUNCTION tell()
CREATE FUNCTION written(who int) RETURNS SETOF posts LANGUAGE sql BEGIN ATOMIC SELECT * FROM posts WHERE author = who; END
CREATE VIEW sizes WITH (security_invoker) AS SELECT author, size FROM posts GROUP BY id
CREATE TABLE "Other one".days (day int NOT NULL, pair pair) PARTITION BY RANGE (day); CREATE INDEX ON "Other one".days (day)
CREATE TABLE "Other one".early PARTITION OF "Other one".days FOR VALUES FROM (0) TO (9); ALTER TABLE "Other one".early OWNER TO editor
CREATE MATERIALIZED VIEW names AS SELECT name FROM kinds; CREATE UNIQUE INDEX ON names (name); CREATE SEQUENCE tickets AS int2 CYCLE
REVOKE DELETE ON "Other one".early FROM editor; REVOKE ALL ON FUNCTION citext_hash FROM PUBLIC
ALTER TABLE posts ALTER body SET STATISTICS 7
COMMENT ON TABLE posts IS 'it''s 100%'; COMMENT ON COLUMN posts.body IS 'b'; COMMENT ON FUNCTION short IS 'c'; COMMENT ON TYPE pair IS 'd'
COMMENT ON INDEX by_body IS 'e'; COMMENT ON POLICY own ON posts IS 'f'; COMMENT ON TRIGGER tell ON posts IS 'g'
DO $$BEGIN ALTER TABLE posts ADD quoted bigint REFERENCES posts (id); EXCEPTION WHEN duplicate_object THEN NULL; END$$
ALTER DEFAULT PRIVILEGES IN SCHEMA public GRANT SELECT ON TABLES TO editor
"""


def schema_of(database, shard):
    """Without what differs by design: the partitions, the sequences' first values and the order of grants."""
    command = [require_program("pg_dump"), "--schema-only", "--restrict-key=key", "--exclude-schema=pilotfish*"]
    dump = subprocess.check_output([*command, database.section["shards"][shard]], text=True)
    return sorted(line for line in dump.splitlines() if not line.startswith(("--", "    START WITH", "SET default_table_access")) and line)


def test_new_shard_has_the_schema_of_the_others(server, tmp_path):
    database = ShardedDatabase(tmp_path, {"a": server, "b": server}, tables={"posts": {"key": "author"}}).init(buckets=4)
    with database.router() as router, router.connect() as db:
        for sql in MIGRATIONS.strip().splitlines():
            db.execute(sql)
        database.configure_shard("c", server)
        with database.cluster() as cluster:
            operations.start_add(cluster, "c", ())
    assert schema_of(database, "c") == schema_of(database, "b")
    for query in ("TABLE kinds", "TABLE pilotfish.keyed_routines", "SELECT count(*) FROM pilotfish.read_guards()"):
        assert database.direct("c", query) == database.direct("b", query) != []


@pytest.mark.slow
def test_objects_that_cannot_be_copied_come_from_the_log(server, tmp_path):
    schema = "CREATE TABLE posts (author int); CREATE AGGREGATE product(int) (SFUNC = int4mul, STYPE = int)"
    database = ShardedDatabase(tmp_path, {"a": server}, tables={"posts": {"key": "author"}}).init(schema, 2)
    database.configure_shard("b", server)
    database.run("add", "b")
    assert schema_of(database, "b") == schema_of(database, "a")


def test_role_settings_are_copied_and_other_differences_are_named(server, tmp_path):
    server.query("""CREATE ROLE web; ALTER ROLE web SET timezone = 'Asia/Tokyo'; ALTER ROLE web SET search_path = "A, b", public""")
    database = ShardedDatabase(tmp_path, {"a": server}).init(buckets=2)
    server.query(f"ALTER DATABASE {database.names['a']} SET work_mem = '9MB'")
    with PostgresServer() as second:
        second.query("CREATE ROLE web BYPASSRLS; ALTER ROLE web SET timezone = 'UTC'")
        database.configure_shard("b", second)
        refusal = database.run("add", "b", status=1)
        assert "only on shard b: role web bypasses row security" in refusal
        assert "only on shard b: role web sets TimeZone to UTC" in refusal

        second.query("ALTER ROLE web NOBYPASSRLS; ALTER ROLE web RESET ALL")
        with database.cluster() as cluster:
            operations.start_add(cluster, "b", ())
        for query in ("SELECT unnest(rolconfig) FROM pg_roles WHERE rolname = 'web' ORDER BY 1", "SHOW work_mem"):
            assert database.direct("b", query) == database.direct("a", query)


@pytest.mark.parametrize("table", [{"key": "author"}, {"reference": True}])
def test_rows_that_break_a_constraint_stop_add_before_it_starts(server, tmp_path, table):
    schema = "CREATE TABLE posts (author int); INSERT INTO posts SELECT generate_series(1, 20)"
    database = ShardedDatabase(tmp_path, {"a": server}).init(schema, 2)
    database.section["tables"] = {"posts": table}
    database.run("distribute")
    database.run("migrate", database.file("check.sql", "ALTER TABLE posts ADD CONSTRAINT large CHECK (author > 99) NOT VALID"))
    database.configure_shard("b", server)
    assert "rows of posts break its NOT VALID constraint large" in database.run("add", "b", status=1)
    assert list(database.shard_map().shards) == ["a"]
