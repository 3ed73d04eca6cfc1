"""A password that PostgreSQL accepts works through the router."""

import psycopg
import pytest

from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase

pytestmark = pytest.mark.slow


def test_a_password_that_saslprep_prohibits_logs_in(tmp_path):
    password = "dragon-🐉"
    with PostgresServer() as server:
        database = ShardedDatabase(tmp_path, {"a": server}).init()
        server.query(f"CREATE ROLE player LOGIN SUPERUSER PASSWORD '{password}'")
        database.section["shards"] = {"a": f"postgresql://player@127.0.0.1:{server.port}/{database.names['a']}"}
        with database.router(password=password) as router, psycopg.connect(router.database_url("player"), password=password) as connection:
            assert connection.execute("SELECT current_user").fetchall() == [("player",)]
