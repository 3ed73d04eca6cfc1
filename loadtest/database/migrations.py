"""`python -m loadtest.database.migrations`: the time of migrations on unsharded tables, through the router and on one server."""

import argparse
import tempfile
import time
from pathlib import Path

import psycopg

from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase

COLUMNS = ", ".join(f"column_{number} text DEFAULT ''" for number in range(12))
TABLES_PER_MIGRATION = 2


def statements(number):
    """What a migration tool sends for one new model."""
    table = f"table_{number}"
    return [
        f"CREATE TABLE {table} (id bigserial PRIMARY KEY, parent bigint, {COLUMNS})",
        f"DO $$BEGIN ALTER TABLE {table} ADD FOREIGN KEY (parent) REFERENCES table_0; EXCEPTION WHEN duplicate_object THEN NULL; END$$",
        f"CREATE INDEX ON {table} (parent)",
        f"CREATE UNIQUE INDEX ON {table} (column_0)",
        f"ALTER TABLE {table} ADD created_at timestamptz DEFAULT now()",
        f"ALTER TABLE {table} ALTER column_1 SET NOT NULL",
    ]


def migration_seconds(url, tables):
    with psycopg.connect(url) as connection:
        connection.execute("CREATE TABLE applied (number int)")
        started = time.perf_counter()
        for first in range(0, tables, TABLES_PER_MIGRATION):
            for number in range(first, first + TABLES_PER_MIGRATION):
                for statement in statements(number):
                    connection.execute(statement)
            connection.execute("INSERT INTO applied VALUES (%s)", [first])
            connection.commit()
        return time.perf_counter() - started


def main():
    parser = argparse.ArgumentParser(prog="python -m loadtest.database.migrations", description=__doc__)
    parser.add_argument("--tables", type=int, default=68)
    tables = parser.parse_args().tables
    with PostgresServer(fsync="on") as server, tempfile.TemporaryDirectory() as folder:
        plain_s = migration_seconds(server.create_database("plain"), tables)
        with ShardedDatabase(Path(folder), {"a": server, "b": server}).init().router() as router:
            routed_s = migration_seconds(router.database_url(), tables)
    print(f"one server {plain_s:.2f} s, two shards {routed_s:.2f} s, ratio {routed_s / plain_s:.1f} (target: 2)")


if __name__ == "__main__":
    main()
