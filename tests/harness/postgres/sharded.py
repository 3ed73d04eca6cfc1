"""A sharded database on real servers, and agents that route to it."""

import argparse
import io
import itertools
import json
from contextlib import redirect_stderr, redirect_stdout

import msgspec
import psycopg
import yaml

from agent.cli.commands import database as command
from agent.core.units import with_numbers
from agent.database.admin.cluster import Cluster
from agent.database.config import DatabaseConfig
from agent.database.sql.hashing import hash_integer
from tests.harness.agent import AgentProcess
from tests.harness.postgres.server import PASSWORD, USER

_numbers = itertools.count()


class Router(AgentProcess):
    @property
    def port(self):
        return int(self.addresses["database"][0].rpartition(":")[2])

    def database_url(self, user=USER, password=PASSWORD):
        name = next(iter(self.config["database"]["shards"].values())).partition("?")[0].rpartition("/")[2]
        return f"postgresql://{user}:{password}@127.0.0.1:{self.port}/{name}"

    def connect(self, **options):
        return psycopg.connect(self.database_url(), **{"autocommit": True, **options})

    def query(self, statement, parameters=None):
        with self.connect() as connection:
            cursor = connection.execute(statement, parameters)
            return cursor.fetchall() if cursor.description else []


class ShardedDatabase:
    """One new database per shard. `servers` maps shard names to servers, and keyword arguments go into the `database` section."""

    def __init__(self, folder, servers, **section):
        self.folder = folder
        self.section = {"listen": "127.0.0.1:0", "connect_timeout": "30s", "shards": {}, **section}
        self.servers = {}
        self.names = {}
        for shard, server in servers.items():
            self.configure_shard(shard, server)

    def configure_shard(self, shard, server):
        self.servers[shard], self.names[shard] = server, f"shard_{next(_numbers)}"
        self.section["shards"] = self.section["shards"] | {shard: server.create_database(self.names[shard])}

    def file(self, name, text):
        (self.folder / name).write_text(text, encoding="utf-8")
        return str(self.folder / name)

    def config_file(self):
        return self.file("pilotfish.yaml", yaml.safe_dump({"database": self.section}))

    def run(self, *words, status=0):
        """The output of `pilotfish database ...`, which must exit with `status`. It runs in this process, which saves a second."""
        parser, output = argparse.ArgumentParser(), io.StringIO()
        command.add_arguments(parser)
        with redirect_stdout(output), redirect_stderr(output):
            found = command.run(parser.parse_args([*map(str, words), "--config", self.config_file()]))
        assert found == status, output.getvalue()
        return output.getvalue()

    def init(self, schema="", buckets=8):
        self.run("init", *(["--schema", self.file("schema.sql", schema)] if schema else []), "--buckets", buckets)
        return self

    def status(self):
        return json.loads(self.run("status", "--json"))

    def cluster(self, **options):
        return Cluster(msgspec.convert(with_numbers(self.section, DatabaseConfig), DatabaseConfig), **options)

    def shard_map(self):
        with self.cluster(exclusive=False) as cluster:
            return cluster.map

    def router(self, others=None, **section):
        return Router({"database": self.section | section, **(others or {})})

    def keys_on(self, shard, start=1):
        """The integer keys that a shard owns."""
        owners = self.shard_map().owners
        assert shard in owners
        return (key for key in itertools.count(start) if owners[hash_integer(key) % len(owners)] == shard)

    def direct(self, shard, statement):
        return self.servers[shard].query(statement, database=self.names[shard])

    def assert_clean(self):
        """No replication objects remain, and every shard has exactly its own partitions."""
        shard_map = self.shard_map()
        tables = [name for name, table in shard_map.schema.tables.items() if table.key]
        for shard in self.servers:
            for catalog in ("pg_replication_slots", "pg_subscription", "pg_publication", "pg_replication_origin"):
                assert self.direct(shard, f"SELECT * FROM {catalog}") == [], (shard, catalog)
            found = self.direct(shard, "SELECT tablename FROM pg_tables WHERE schemaname IN ('pilotfish_data', 'pilotfish_retired')")
            assert sorted(found) == sorted((f"{table}${bucket}",) for table in tables for bucket in shard_map.buckets_of(shard))
