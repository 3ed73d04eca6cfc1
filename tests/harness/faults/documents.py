"""Document storage under clients of every consistency level, and the faults of its databases, owners and disks."""

import shutil
from collections import deque
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count

from agent.documents.config import LEVELS
from agent.documents.replication.core.partitions import PARTITIONS, partition_of, place
from pilotfish import SidecarError
from tests.harness.documents.history import History
from tests.harness.documents.regions import REPLICATION_PORT, DocumentRegions
from tests.harness.documents.workloads import OneVoter, check_histories
from tests.harness.faults.cell import KEYS, Deployment, RequestError
from tests.harness.faults.http import default_sidecar
from tests.harness.faults.injection import Machines, delayed, paused, refusing, stalled, stuttering
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

OWNERS = ("eu-2", "eu-3")
AGENTS = ("eu", *OWNERS)
NAMES = [next(f"player-{number}" for number in count() if partition_of(f"player-{number}") == one) for one in range(PARTITIONS)]
ON_SERVER = [[name for name, placed in zip(NAMES, place(2), strict=True) if placed == server] for server in range(2)]
LEVELS_ON_SERVER = [("eventual", "strong"), ("causal", "bounded")]


class Region(OneVoter):
    """A client that is also the only voter, and two stores, with the default timeouts. `storage` adds to a store's `documents`."""

    def __init__(self, directory, storage, **options):
        super().__init__(directory, *AGENTS, strong=True, relayed=False, cluster={"preset": None}, **options)
        self.machines = Machines(directory, *AGENTS)
        self._storage = storage

    def config(self, name):
        config = super().config(name)
        config["documents"] |= self._storage(name) if name in OWNERS else {}
        config["documents"]["bind"] = f"{self.hosts[name]}:{REPLICATION_PORT}"
        del config["consensus"]["hierarchy"]
        config["cluster"].pop("wan", None)
        return config

    def separated(self, first, second):
        """On the documents port only, because the region has just one voter."""
        return self.machines.separated({name: f"{host}:{REPLICATION_PORT}" for name, host in self.hosts.items()}, first, second)

    def start(self, name, **options):
        return super().start(name, wrapper=self.machines.wrapper(name), **options)


class Documents(Deployment):
    """Each agent has a client for each level, which goes round a few documents. It stays with a document until that works."""

    region: Region

    @property
    def agents(self):
        return self.region.agents

    def documents_of(self, level):
        return NAMES[LEVELS.index(level) :: len(LEVELS)][:KEYS]

    def clients(self):
        self._histories = {level: [History(level, name) for name in self.documents_of(level)] for level in LEVELS}
        self._sidecars = {}
        return {
            f"{agent} {level}": partial(self._request, agent, deque(histories))
            for agent in self.agents
            for level, histories in self._histories.items()
        }

    def _request(self, agent, histories, timeout_s):
        if (agent, timeout_s) not in self._sidecars:
            self._sidecars[agent, timeout_s] = self.region.client(agent, timeout_s)
        try:
            for operation in ("write", "read"):
                histories[0].attempt(self._sidecars[agent, timeout_s], agent, operation)
        except SidecarError as error:
            raise RequestError(str(error)) from None
        histories.rotate()

    def request_with_defaults(self, client):
        agent, level = client.split()
        with default_sidecar(self.region.api(agent)) as sidecar:
            sidecar.documents.document("probes", self.documents_of(level)[0], consistency=level).put({})

    def verify(self):
        check_histories(self.region, list(self.agents), [history for level in LEVELS for history in self._histories[level]])

    @contextmanager
    def replicated(self):
        """Holds the clients until every store has every write. A store that loses its data takes its unreplicated writes with it."""
        with self.hold_clients():
            self.verify()
            yield


class SharedDatabase(Documents):
    """Two owners share two servers. Each owner reaches each server over a link of its own."""

    def start(self):
        self.servers = [self.enter_context(PostgresServer()) for _ in range(2)]
        self.password_file = self.folder / "password"
        self.password_file.write_text("first\n")
        for server in self.servers:
            server.query("CREATE ROLE app LOGIN PASSWORD 'first'")
            server.query("CREATE SCHEMA pilotfish_documents AUTHORIZATION app")
        ports = {f"postgres-{number}": server.port for number, server in enumerate(self.servers)}
        targets = [(account, self.network.serve(account, port), port) for account, port in ports.items()]
        self.links = {name: [self.network.link(*target) for target in targets] for name in OWNERS}
        self.region = self.enter_context(Region(self.folder, self._storage, postgres={"eu": ""}, over=self.network, **self.sections()))
        wait_until(self._is_balanced, "both owners to serve from both servers", 90, interval_s=0.2)

    def sections(self):
        """Further settings of every agent."""
        return {}

    def _storage(self, name):
        urls = [f"postgresql://app@{link.address}/postgres?application_name={name}" for link in self.links[name]]
        return {"postgres": urls, "password_file": str(self.password_file)}

    def _is_balanced(self):
        status = self.region.status(OWNERS[0])
        return list(status["partitions"].values()) == status["servers"] == [16, 16]

    def documents_of(self, level):
        """Half of the levels use each server, so that the loss of one must spare the clients of the other."""
        server = next(number for number, levels in enumerate(LEVELS_ON_SERVER) if level in levels)
        return ON_SERVER[server][LEVELS_ON_SERVER[server].index(level) :: 2][:KEYS]


class DatabaseWithStandby(Documents):
    def start(self):
        self.primary = self.enter_context(PostgresServer())
        self.standby = self.enter_context(PostgresServer(primary=self.primary))
        self.primary.query("ALTER SYSTEM SET synchronous_standby_names = '*'")
        self.primary.query("ALTER SYSTEM SET synchronous_commit = 'remote_apply'")
        self.primary.query("SELECT pg_reload_conf()")
        ports = {"primary": self.primary.port, "standby": self.standby.port}
        hosts = ",".join(f"{self.network.serve(account, port)}:{port}" for account, port in ports.items())
        url = f"postgresql://postgres:secret@{hosts}/postgres"
        self.region = self.enter_context(Region(self.folder, lambda name: {}, postgres={"eu": url}, over=self.network))
        self.until_the_end = self.enter_context(ExitStack())


class TwoRegions(Documents):
    """A region with PostgreSQL, and one with SQLite."""

    def start(self):
        self.server = self.enter_context(PostgresServer())
        self.server.create_database("documents")
        postgres = {"eu": self.network.postgres_url(self.server, "documents")}
        regions = DocumentRegions(
            self.folder, "eu", "us", postgres=postgres, strong=True, relayed=False, over=self.network, cluster={"preset": None}
        )
        self.region = self.enter_context(regions)


class LocalDisks(Documents):
    """Two SQLite replicas."""

    def start(self):
        self.region = self.enter_context(Region(self.folder, lambda name: {}, over=self.network))


def slow(deployment):
    return delayed(0.05, *(link for links in deployment.links.values() for link in links))


def slow_for_one_owner(deployment):
    return delayed(1.0, *deployment.links["eu-2"])


def hung_connections(deployment):
    """Only idle ones: a paused backend would keep its locks for good."""
    select = "SELECT pid FROM pg_stat_activity WHERE application_name = 'eu-2' AND state = 'idle'"

    def pause_idle_backends():
        with paused(deployment.agents["eu-2"].pid):
            backends = [pid for (pid,) in connection.execute(select)]
            stack.enter_context(paused(*backends))
        return backends

    stack = ExitStack()
    with deployment.servers[0].connect() as connection:
        wait_until(pause_idle_backends, "an idle backend")
    return stack


@contextmanager
def hung_primary(deployment):
    deployment.until_the_end.enter_context(paused(*(process.pid for process in deployment.primary.processes())))
    deployment.standby.query("SELECT pg_promote()")
    yield


def hung_second_server(deployment):
    return stalled(*(links[1] for links in deployment.links.values()))


def hung_for_all(deployment):
    return stalled(*(link for links in deployment.links.values() for link in links))


def refuses_one_owner(deployment):
    return refusing(*deployment.links["eu-2"])


def silent_to_one_owner(deployment):
    return stalled(*deployment.links["eu-2"])


def second_server_refuses_one_owner(deployment):
    return refusing(deployment.links["eu-2"][1])


@contextmanager
def empty_database(deployment):
    """The new database retires the former one, so bounded reads need no repair."""
    with deployment.replicated():
        deployment.server.query("DROP DATABASE documents WITH (FORCE)")
        deployment.server.create_database("documents")
    yield


@contextmanager
def password_rotated(deployment):
    for server in deployment.servers:
        server.query("ALTER ROLE app PASSWORD 'second'")
    deployment.password_file.write_text("postgresql://app:second@ignored/ignored\n")
    for links in deployment.links.values():
        for link in links:
            link.cut()
    yield


def slow_owner(deployment):
    return stuttering(deployment.agents["eu-2"].pid)


def hung_owner(deployment):
    return paused(deployment.agents["eu-2"].pid)


def owner_cut_from_client(deployment):
    return deployment.region.separated("eu", "eu-2")


def owners_cut_from_each_other(deployment):
    return deployment.region.separated(*OWNERS)


@contextmanager
def owner_restarted(deployment):
    deployment.agents["eu-2"].kill()
    deployment.region.start("eu-2")
    yield


def slow_replica(deployment):
    return deployment.region.machines.slow_disk("eu-2")


def hung_replica(deployment):
    return deployment.region.machines.hung_disk("eu-2")


@contextmanager
def empty_replica(deployment):
    with deployment.replicated():
        deployment.agents["eu-2"].kill()
        shutil.rmtree(deployment.folder / "eu-2")
    deployment.region.start("eu-2")
    yield
