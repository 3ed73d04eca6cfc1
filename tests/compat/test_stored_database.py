"""Shards that a release created, migrated and rebalanced. Run by `make compat`."""

import subprocess
import uuid
from contextlib import suppress

import psycopg
import pytest

from tests.compat.builds import CURRENT, Agent, each_release
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import Router, ShardedDatabase
from tests.harness.programs import require_program
from tests.harness.wait import wait_until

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


@each_release(since="0.2.0")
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


@each_release(since="0.2.0", before="0.3.0")
def test_released_router_reads_across_shards_until_the_upgrade_is_finished(release, tmp_path):
    with PostgresServer() as first, PostgresServer() as second, PostgresServer() as third:
        database = ShardedDatabase(tmp_path, {"a": first, "b": second}, tables=TABLES)
        schema = database.file("schema.sql", SCHEMA + "CREATE TYPE mood AS ENUM ('calm'); CREATE TABLE flags (n int NOT NULL, mood mood)")
        release.run("-m", "agent", "database", "init", "--schema", schema, "--buckets", "8", "--config", database.config_file())

        def assert_reads(sql, expected):
            """A router learns of a change shortly after its commit."""

            def matches():
                with suppress(psycopg.errors.UndefinedTable):
                    return old.query(sql) == expected

            wait_until(matches, f"{sql} to return {expected}")

        with BuildRouter(release, {"database": database.section}) as old:
            insert(old, range(40))
            database.section["tables"] = TABLES | {"scores": {"key": "player"}}
            database.run("migrate", database.file("001.sql", "ALTER TABLE players ADD level int NOT NULL DEFAULT 1"))
            assert_holds(old, range(40))
            assert_reads("SELECT sum(level) FROM players", [(40,)])
            with BuildRouter(CURRENT, {"database": database.section}) as new:
                new.query("CREATE TABLE scores (player bigint PRIMARY KEY, n int); INSERT INTO scores SELECT id, 2 FROM players")
                new.query("ALTER TABLE handles RENAME player TO holder; ALTER TABLE flags DROP mood, ALTER n DROP NOT NULL; DROP TYPE mood")
                new.query("INSERT INTO flags VALUES (NULL)")
                joined = "SELECT sum(s.n) FROM handles JOIN scores s ON player = holder, flags f WHERE f.n IS NULL"
                assert_reads(joined, [(80,)])

                database.run("move", 0, 1, 2, "--to", "b")
                assert_reads(joined, [(80,)])
                database.configure_shard("c", third)
                for command in (["add", "c"], ["relink"], ["drain", "b"]):
                    database.run(*command)
                    assert_reads(joined, [(80,)])
                    assert_reads("SELECT count(*), sum(level) FROM players", [(40, 40)])
                    assert database.direct("c", "SELECT count(*) FROM pilotfish_query.scores") == [(40,)]
                with pytest.raises(psycopg.errors.FeatureNotSupported, match="finish-upgrade"):
                    new.query("CREATE VIEW total AS SELECT sum(n) FROM scores")

        database.section["tables"] |= {"flags": {"reference": True}}
        assert "finish-upgrade" in database.run("distribute", status=1)
        assert "finish-upgrade" in database.run("status")
        database.run("finish-upgrade")
        assert "finish-upgrade" not in database.run("status")
        assert [database.direct(shard, "TABLE pg_user_mappings") for shard in "abc"] == [[], [], []]
        with BuildRouter(CURRENT, {"database": database.section}) as new:
            new.query("CREATE VIEW total AS SELECT sum(n) FROM scores")
            assert new.query("TABLE total") == [(80,)]


@each_release(since="0.3.0")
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

                # The move has upgraded the shards' functions.
                for router, name in ((old, "east"), (new, "west")):
                    router.query("UPDATE realms SET name = %s", [name])
                    assert database.direct("b", "TABLE realms") == [(1, name)]
                    assert "pilotfish" not in subprocess.check_output([require_program("pg_dump"), router.database_url()], text=True)
                old.query("CREATE FUNCTION run(sql text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE sql; END'")

        assert "are equal" in database.run("verify")
        if release.version == "0.3.0":
            assert "finish-upgrade" in database.run("status")
        database.run("finish-upgrade")
        with BuildRouter(CURRENT, {"database": database.section}) as new:
            new.query("SELECT run('TABLE realms')")
            with pytest.raises(psycopg.errors.FeatureNotSupported, match="server-side code"):
                new.query("SELECT run('TABLE scores')")
