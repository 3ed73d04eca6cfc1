"""`python -m loadtest.database.bulk`: the router's CPU time for a bulk INSERT on two shards, beside the last release.

Both run interpreted.
"""

import argparse
import itertools
import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import psycopg

from loadtest.database.__main__ import router
from loadtest.database.rounds import interleaved, ratio
from loadtest.harness import builds, processes
from tests.harness.postgres.server import PostgresServer
from tests.harness.postgres.sharded import ShardedDatabase

SCHEMA = "CREATE TABLE scores (user_id bigint, id bigint, PRIMARY KEY (user_id, id))"
TARGET = 0.1
"""The highest acceptable ratio."""
_ids = itertools.count(100_000)


def start(stack, server, python, directory):
    """A router's process id and URL."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
    database = ShardedDatabase(folder, {"a": server, "b": server}, tables={"scores": {"key": "user_id"}})
    words = ["init", "--schema", database.file("schema.sql", SCHEMA), "--buckets", "8", "--config", database.config_file()]
    subprocess.run([python, "-m", "agent", "database", *words], cwd=directory, check=True, stdout=subprocess.DEVNULL)
    return stack.enter_context(router(database, python, directory))


def insert_ms(pid, url, rows):
    """With a third column, the last release refuses 30,000 rows."""
    sql = "INSERT INTO scores VALUES " + ",".join(f"({number % 500},{next(_ids)})" for number in range(rows))
    with psycopg.connect(url, autocommit=True) as connection:
        before_s = processes.cpu_s(pid)
        connection.execute(sql)
        return (processes.cpu_s(pid) - before_s) * 1000


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, nargs="+", default=[1000, 30_000])
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    release = builds.ROOT / builds.RELEASE_FOLDER
    with ExitStack() as stack:
        server = stack.enter_context(PostgresServer())
        routers = start(stack, server, sys.executable, builds.ROOT), start(stack, server, release / ".venv/bin/python", release)
        print("| Rows | Router, ms | Relative to the last release | Target |\n|---|---|---|---|")
        for rows in options.rows:
            ours, theirs = interleaved(options.rounds, *(partial(insert_ms, *one, rows) for one in routers))
            print(f"| {rows} | {statistics.median(ours):.0f} | {ratio(ours, theirs)} | {TARGET} |", flush=True)


if __name__ == "__main__":
    main()
