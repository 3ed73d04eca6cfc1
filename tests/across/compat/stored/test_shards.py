"""PostgreSQL shards that a release created, migrated and rebalanced."""

import re

import psycopg
import pytest

from tests.across.compat.builds import CURRENT
from tests.across.compat.stored.fixtures import dump, each_release, load
from tests.across.compat.test_stored_database import SCHEMA, TABLES, BuildRouter, assert_holds, insert
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase

pytestmark = pytest.mark.slow
MIGRATION = "ALTER TABLE players ADD level int NOT NULL DEFAULT 1"
DATABASE = "game"


def sharded_database(folder, servers):
    """The shard map stores each shard's database name, so that is the same in every run."""
    database = ShardedDatabase(folder, {}, tables=TABLES)
    database.servers, database.names = dict(servers), dict.fromkeys(servers, DATABASE)
    database.section["shards"] = {shard: server.create_database(DATABASE) for shard, server in servers.items()}
    return database


def record(release, folder):
    with PostgresServer() as first, PostgresServer() as second:
        database = sharded_database(folder, {"a": first, "b": second})

        def command(*arguments):
            release.run("-m", "agent", "database", *arguments, "--config", database.config_file())

        command("init", "--schema", database.file("schema.sql", SCHEMA), "--buckets", "8")
        with BuildRouter(release, {"database": database.section}) as old:
            insert(old, range(-20, 20))
            command("migrate", database.file("001.sql", MIGRATION))
            command("move", "0", "1", "2", "--to", "b")
        for shard, url in database.section["shards"].items():
            dump(url, folder / f"{shard}.dump")
    return {"ports": {"a": first.port, "b": second.port}}


def load_shards(database, stored_ports):
    """The dumps name the servers by the ports that they had."""
    new_ports = {str(port): str(database.servers[shard].port) for shard, port in stored_ports.items()}
    old_port = re.compile(rf"(?:(?<=127\.0\.0\.1:)|(?<=port '))({'|'.join(new_ports)})\b")
    for shard, url in database.section["shards"].items():
        sql = (database.folder / f"{shard}.dump").read_text()
        load(url, old_port.sub(lambda found: new_ports[found[0]], sql))


@each_release("shards")
def test_shards_serve_migrate_and_grow(saved):
    folder, stored = saved.scenario("shards")
    with PostgresServer() as first, PostgresServer() as second, PostgresServer() as third:
        database = sharded_database(folder, {"a": first, "b": second})
        load_shards(database, stored["ports"])
        with BuildRouter(CURRENT, {"database": database.section}) as router:
            assert_holds(router, range(-20, 20))

        # The first migration is skipped.
        database.run("migrate", folder / "001.sql", database.file("002.sql", "CREATE INDEX ON players (level)"))
        database.configure_shard("c", third)
        database.run("add", "c")
        assert database.direct("c", "SELECT count(*) FROM players")[0][0] > 0
        assert [database.direct(shard, "TABLE pg_user_mappings") for shard in "abc"] == [[], [], []]

        with BuildRouter(CURRENT, {"database": database.section}) as router:
            insert(router, range(20, 40))
            assert_holds(router, range(-20, 40))
            router.query("CREATE VIEW total AS SELECT sum(level) FROM players")
            assert router.query("TABLE total") == [(60,)]
            router.query("CREATE FUNCTION run(sql text) RETURNS void LANGUAGE plpgsql AS 'BEGIN EXECUTE sql; END'")
            with pytest.raises(psycopg.errors.FeatureNotSupported, match="server-side code"):
                router.query("SELECT run('TABLE players')")
