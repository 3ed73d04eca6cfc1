"""Real agents, their stores, and an operator's commands. `Scenario` reaches them only through this module."""

import os
import shutil
import sqlite3
import subprocess
import time
from contextlib import ExitStack, closing, suppress
from itertools import count

from agent.documents.storage.sqlite import FILE_NAME
from agent.runtime import scratch
from pilotfish import Sidecar
from tests.harness.access import sdk
from tests.harness.agent import AgentProcess, build_directory
from tests.harness.command import pilotfish
from tests.harness.completions import ScriptedModel
from tests.harness.documents.regions import CONSENSUS_PORT, DocumentRegions
from tests.harness.documents.webhook_receiver import receiving
from tests.harness.postgres.server import PostgresServer, server_programs
from tests.harness.process.fork_server import ForkedProcess
from tests.harness.wait import BOUND_S, wait_until

POSTGRES_REGIONS = {"sqlite": (), "mixed": ("eu",), "postgres": ("eu", "us")}


class Operator:
    """Runs commands. After `interruption` is set to a signal and a delay, the next one is first run halfway."""

    def __init__(self, folder):
        self.folder = folder
        self.backups = folder / "backups"
        self.backups.mkdir()
        self.interruption = None
        self._environ = os.environ | {"TMPDIR": str(folder)}

    def run(self, *arguments):
        words = list(map(str, arguments))
        if self.interruption is not None:
            self._interrupt(words, *self.interruption)
            self.interruption = None
        done = pilotfish(*words, environ=self._environ)
        assert done.returncode == 0, (words, done.stdout, done.stderr)

    def _interrupt(self, words, number, delay_s):
        process = ForkedProcess(["agent", *words], build_directory(), self._environ)
        if words[1] in ("save", "restore"):
            wait_until(lambda: self.leftovers() or process.poll() is not None, "the command to begin")
        time.sleep(delay_s)
        with suppress(ProcessLookupError):
            process.send_signal(number)
        with process.stderr:
            process.wait(BOUND_S)

    def leftovers(self):
        return list(self.folder.rglob(f"{scratch.PREFIX}*"))


class SqliteStore:
    keeps_replaced = True
    """A restore also reads the erasures of the store that it replaces."""

    def __init__(self, operator, name):
        self._operator = operator
        self._data = operator.folder / name
        self._config = operator.folder / f"{name}.yaml"
        self._config.write_text(f"documents: {{data: {self._data}}}")

    def save_list(self):
        self._operator.run("backup", "erasures", self._operator.backups, "--documents", self._data)

    def back_up(self, agent):
        self._operator.run("backup", "save", self._operator.backups, "--admin", agent.addresses["admin"])
        return max(self._operator.backups.glob("*.backup"))

    def restore(self, file):
        self._operator.run("backup", "restore", file, "--config", self._config, "--only", "documents", "--force")

    def lose(self):
        shutil.rmtree(self._data)

    def fail_over(self):
        """The volume returns as a copy, as on another node."""
        former = self._data.rename(self._data.with_suffix(".former"))
        shutil.copytree(former, self._data)
        shutil.rmtree(former)

    def damage(self, text):
        with closing(sqlite3.connect(self._data / FILE_NAME)) as database, database:
            database.execute("UPDATE partition_entries SET data = substr(data, 1, 20) WHERE instr(data, ?)", [text.encode()])

    def stored_bytes(self):
        return b"".join(file.read_bytes() for file in self._data.glob(f"{FILE_NAME}*"))

    def copies(self):
        return [path.name for path in self._data.iterdir() if path.is_dir()]


class PostgresStore(ExitStack):
    """Its backups are dumps. `urls` is where the agents' configuration takes the current database from."""

    keeps_replaced = False

    def __init__(self, operator, name, urls):
        super().__init__()
        self._operator = operator
        self._name = name
        self._urls = urls
        self._numbers = count()
        self._server = self.enter_context(PostgresServer(wal_keep_size="64MB"))
        self.lose()

    @property
    def _url(self):
        return self._urls[self._name]

    def save_list(self):
        self._operator.run("backup", "erasures", self._operator.backups, "--postgres", self._url)

    def back_up(self, agent):
        self.save_list()
        return subprocess.run([server_programs() / "pg_dump", self._url], capture_output=True, check=True).stdout

    def restore(self, dump):
        self.lose()
        subprocess.run([server_programs() / "psql", "-q", self._url], input=dump, capture_output=True, check=True)
        self._operator.run("backup", "repeat-erasures", self._operator.backups / "erasures.jsonl", "--postgres", self._url)

    def lose(self):
        self._database = f"documents{next(self._numbers)}"
        self._urls[self._name] = self._server.create_database(self._database)

    def fail_over(self):
        standby = self.enter_context(PostgresServer(primary=self._server, wal_keep_size="64MB"))
        self._server.stop()
        standby.query("SELECT pg_promote()")
        self._server = standby
        self._urls[self._name] = standby.url(self._database)

    def damage(self, text):
        update = "UPDATE pilotfish_documents.partition_entries SET data = substr(data, 1, 20) WHERE position(%s IN data) > 0"
        self._server.query(update, [text.encode()], self._database)

    def stored_bytes(self):
        tables = ("entries", "changes", "terms", "snapshot_chunks")
        select = " UNION ALL ".join(f"SELECT data FROM pilotfish_documents.partition_{table}" for table in tables)
        return b"".join(data or b"" for (data,) in self._server.query(select, database=self._database))

    def copies(self):
        return []


class RegionsWithScenes(DocumentRegions):
    """`webhooks` are by agent."""

    def __init__(self, *arguments, webhooks, **options):
        super().__init__(*arguments, **options)
        self._webhooks = webhooks

    def config(self, name):
        config = super().config(name)
        config["documents"]["webhooks"] = self._webhooks.get(name, {})
        consensus = {"bind": f"{self.hosts[name]}:{CONSENSUS_PORT}", "data": str(self.directory / f"{name}-consensus")}
        return config | {"consensus": {**consensus, "bootstrap": [name], "voters": 1}}


class TwoRegions(ExitStack):
    """One installation of two replicas, of which the second has a webhook, and an unrelated agent that saves into the same directory.

    Another layout, such as cells, needs the same attributes and methods.
    """

    names = ("eu", "us")

    def __init__(self, folder, engine):
        super().__init__()
        self.operator = Operator(folder)
        self._engine = engine

    def __enter__(self):
        try:
            self._start_all(self.operator.folder)
        except BaseException:
            self.close()
            raise
        return self

    def _start_all(self, folder):
        urls = {}
        self.stores = {name: SqliteStore(self.operator, name) for name in self.names}
        for name in POSTGRES_REGIONS[self._engine]:
            self.stores[name] = self.enter_context(PostgresStore(self.operator, name, urls))
        self._documents = {"bootstrap_expect": 2, "compare_interval": "200ms"}
        sections = self.enter_context(ScriptedModel()).sections() | {"api": {"timeout": "60s"}}
        self.receiver = self.enter_context(receiving())
        webhooks = {"us": {"index": self.receiver.settings}}
        regions = RegionsWithScenes(folder, *self.names, webhooks=webhooks, postgres=urls, documents=self._documents, **sections)
        self._regions = self.enter_context(regions)
        self.agents = regions.agents
        self.clients = {name: regions.client(name, BOUND_S) for name in self.names}
        self.status, self.cut, self.heal = regions.status, regions.cut, regions.heal
        staging = {"api": {"listen": "127.0.0.1:0", "timeout": "60s"}, "documents": {"data": str(folder / "staging")}}
        self._staging = self.enter_context(AgentProcess(staging))

    def replicas_of(self, name):
        """The replicas that hold the same users, including this one."""
        return self.names

    def start(self, name, *, alone=False):
        self._documents["bootstrap_expect"] = 1 if alone else 2
        self._regions.start(name).expected_errors = ("DecodeError", "ValidationError", "delivering personas/")  # of damaged rows
        self.clients[name] = self._regions.client(name, BOUND_S)

    def impatient_client(self, name):
        return Sidecar(self._regions.api(name), timeout_s=1.0)

    def settle(self):
        """Wait until each replica has the others' writes. No command retires a lost one: the manual's steps need none."""
        for name in self.names:
            wait_until(lambda name=name: self._knows_only_the_living(name), f"{name} to join", interval_s=0.1)
        for client in self.clients.values():
            assert client.documents.export("nobody", wait_s=30).complete

    def _knows_only_the_living(self, name):
        living = {self.status(other)["replica"] for other in self.names if other != name}
        status = self.status(name)
        return {peer["id"] for peer in status["replicas"]} == living and not status["joining"]

    def erase_in_other_installation(self, user):
        with sdk(self._staging) as sidecar:
            assert sidecar.documents.erase(user, wait_s=30).complete
        self.operator.run("backup", "erasures", self.operator.backups, "--admin", self._staging.addresses["admin"])
