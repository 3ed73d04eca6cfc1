"""Triggers could split the copies of a reference table in release 0.4.0. Run by `make compat`."""

import subprocess

import pytest

from tests.compat.builds import CURRENT, each_release
from tests.compat.test_stored_database import BuildRouter
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase
from tests.harness.programs import require_program

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE users (id int PRIMARY KEY, plan text, credits int DEFAULT 0);
CREATE TABLE notes (owner int REFERENCES users);
CREATE FUNCTION bonus() RETURNS trigger LANGUAGE plpgsql AS
    'BEGIN UPDATE users SET credits = credits + 1 WHERE id = NEW.id + 1; RETURN NULL; END';
CREATE TRIGGER bonus AFTER UPDATE OF plan ON users FOR EACH ROW EXECUTE FUNCTION bonus();
CREATE FUNCTION written(who int) RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM notes WHERE owner = who';
INSERT INTO users SELECT generate_series(1, 20)
"""


@each_release(since="0.4.0", before="0.4.1")
def test_verify_repairs_copies_that_a_trigger_has_split(release, tmp_path):
    with PostgresServer() as server:
        database = ShardedDatabase(tmp_path, dict.fromkeys("ab", server), tables={"notes": {"key": "owner"}})
        release.run("-m", "agent", "database", "init", "--schema", database.file("schema.sql", SCHEMA), "--config", database.config_file())
        with BuildRouter(release, {"database": database.section}) as old:
            old.query("INSERT INTO notes SELECT id FROM users; UPDATE users SET plan = 'pro'")
            assert "users: the copy on shard b" in database.run("verify", status=1)
            database.run("verify", "--repair")
            with BuildRouter(CURRENT, {"database": database.section}) as new:
                for updates, router in enumerate((old, new), 2):
                    router.query("UPDATE users SET plan = 'pro'")
                    totals = "SELECT sum(credits), sum(written(owner)) FROM notes JOIN users ON id = owner"
                    assert router.query(totals) == [(19 * updates, 20)]
                    assert "pilotfish" not in subprocess.check_output([require_program("pg_dump"), router.database_url()], text=True)
        assert "are equal" in database.run("verify")
