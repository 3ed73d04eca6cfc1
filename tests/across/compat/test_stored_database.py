"""Shards that a release created, migrated and rebalanced. Run by `make compat`."""

import subprocess
import uuid

import psycopg
import pytest

from tests.across.compat.builds import CURRENT, Agent
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import Router, ShardedDatabase
from tests.harness.programs import require_program

pytestmark = pytest.mark.slow

SCHEMA = """
CREATE TABLE realms (id int PRIMARY KEY, name text);
CREATE TABLE players (id bigint PRIMARY KEY, realm int REFERENCES realms, serial bigserial);
CREATE TABLE handles (handle text PRIMARY KEY, player bigint);
CREATE TABLE devices (id uuid PRIMARY KEY, player bigint);
INSERT INTO realms VALUES (1, 'north');
"""
TABLES = {"realms": {"reference": True}, "players": {"key": "id"}, "handles": {"key": "handle"}, "devices": {"key": "id"}}


class BuildRouter(Agent, Router):
    pass


def keys(player):
    return player, f"jötunn-{player}", uuid.uuid5(uuid.NAMESPACE_URL, str(player))


def insert(router, players):
    with router.connect() as connection:
        for player, handle, device in map(keys, players):
            connection.execute("INSERT INTO players (id, realm) VALUES (%s, 1)", [player])
            connection.execute("INSERT INTO handles VALUES (%s, %s)", [handle, player])
            connection.execute("INSERT INTO devices VALUES (%s, %s)", [device, player])


def assert_holds(router, players):
    """Reads by key find a row only on the shard that its key hashes to."""
    with router.connect() as connection:
        for player, handle, device in map(keys, players):
            joined = "SELECT name, level FROM players p JOIN realms r ON r.id = realm WHERE p.id = %s"
            assert connection.execute(joined, [player]).fetchall() == [("north", 1)]
            assert connection.execute("SELECT player FROM handles WHERE handle = %s", [handle]).fetchall() == [(player,)]
            assert connection.execute("SELECT player FROM devices WHERE id = %s", [device]).fetchall() == [(player,)]
    assert router.query("SELECT count(*), count(DISTINCT serial) FROM players") == [(len(players), len(players))]


def test_shards_survive_upgrade(release, tmp_path):
    with PostgresServer() as first, PostgresServer() as second, PostgresServer() as third:
        database = ShardedDatabase(tmp_path, {"a": first, "b": second}, tables=TABLES)

        def command(build, *arguments):
            build.run("-m", "agent", "database", *arguments, "--config", database.config_file())

        applied = database.file("001.sql", "ALTER TABLE players ADD level int NOT NULL DEFAULT 1")
        command(release, "init", "--schema", database.file("schema.sql", SCHEMA), "--buckets", "8")
        with BuildRouter(release, {"database": database.section}) as old:
            insert(old, range(-20, 20))
            command(release, "migrate", applied)
            command(release, "move", "0", "1", "2", "--to", "b")
            with BuildRouter(CURRENT, {"database": database.section}) as new:
                assert_holds(new, range(-20, 20))
                insert(new, range(20, 40))
                insert(old, range(40, 60))
                assert_holds(old, range(-20, 60))

        command(CURRENT, "migrate", applied, database.file("002.sql", "CREATE INDEX ON players (level)"))  # the first is skipped
        database.configure_shard("c", third)
        command(CURRENT, "add", "c")
        assert database.direct("c", "SELECT count(*) FROM players")[0][0] > 0
        with BuildRouter(CURRENT, {"database": database.section}) as new:
            insert(new, range(60, 80))
            assert_holds(new, range(-20, 80))


def test_catalogue_of_a_release_serves_both_routers(release, tmp_path):
    with PostgresServer() as first, PostgresServer() as second:
        database = ShardedDatabase(tmp_path, {"a": first, "b": second}, tables=TABLES | {"scores": {"key": "player"}})
        schema = database.file("schema.sql", SCHEMA + "CREATE TABLE scores (player bigint PRIMARY KEY, n int)")
        release.run("-m", "agent", "database", "init", "--schema", schema, "--buckets", "8", "--config", database.config_file())
        with BuildRouter(release, {"database": database.section}) as old:
            insert(old, range(40))
            old.query("ALTER TABLE players ADD level int NOT NULL DEFAULT 1")
            old.query("INSERT INTO scores SELECT id, 2 FROM players")
            old.query("CREATE VIEW total AS SELECT sum(n) FROM handles JOIN scores USING (player)")
            with BuildRouter(CURRENT, {"database": database.section}) as new:
                assert_holds(new, range(40))
                assert new.query("TABLE total") == [(80,)]
                new.query("UPDATE scores SET n = 3")
                database.run("move", 0, 1, 2, "--to", "b")
                insert(old, range(40, 50))
                for router in (old, new):
                    assert_holds(router, range(50))
                    assert router.query("TABLE total") == [(120,)]

                for router, name in ((old, "east"), (new, "west")):
                    router.query("UPDATE realms SET name = %s", [name])
                    assert database.direct("b", "TABLE realms") == [(1, name)]
                    assert "pilotfish" not in subprocess.check_output([require_program("pg_dump"), router.database_url()], text=True)
                old.query("CREATE FUNCTION run(sql text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE sql; END'")

        assert "are equal" in database.run("verify")
        with BuildRouter(CURRENT, {"database": database.section}) as new:
            new.query("SELECT run('TABLE realms')")
            with pytest.raises(psycopg.errors.FeatureNotSupported, match="server-side code"):
                new.query("SELECT run('TABLE scores')")
