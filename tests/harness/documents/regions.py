"""Regions of real agents that replicate documents through links that a test can cut."""

from contextlib import ExitStack

from pilotfish import Sidecar, SidecarError
from tests.harness.cluster.mesh import PORT, clustered
from tests.harness.consensus.regions import GLOBAL_PORT, GLOBAL_TIMING, WAN_PORT
from tests.harness.documents.networks import PlainNetwork
from tests.harness.net.addresses import loopback_address
from tests.harness.net.slow_link import SlowLink
from tests.harness.wait import wait_until

REPLICATION_PORT = 17960
CONSENSUS_PORT = 17961


def region_of(name):
    return name.partition("-")[0]


def impatiently(call):
    """The result or error of a call with a short timeout. Repeats it if a busy machine kept the agent from responding in time."""
    for _ in range(30):
        try:
            return call()
        except SidecarError as error:
            if error.code not in ("timeout", "no_answer", "unreachable"):
                raise
    return call()


class DocumentRegions(ExitStack):
    """Agents named `REGION` or `REGION-N`. Each region is a gossip cluster, whose first agent is its gateway.

    An agent named `REGION-client` has no store.

    `postgres` maps regions to connection strings; others use SQLite. `strong` adds global consensus. `over` is one of `networks`.
    Other keywords are config sections.
    """

    def __init__(self, directory, *names, postgres=None, strong=False, relayed=True, over=None, **sections):
        super().__init__()
        self.directory = directory
        self.hosts = {name: loopback_address() for name in names}
        self.gateways = {region_of(name): name for name in reversed(names)}
        self.postgres = postgres or {}
        self.strong = strong
        self.relayed = relayed
        self.over = over or PlainNetwork()
        self.sections = sections
        self.agents = {}
        self.links = {}

    def __enter__(self):
        try:
            for name in self.hosts:
                self.add(name)
                self.start(name)
            self.wait_connected()
        except BaseException:
            self.close()
            raise
        return self

    def add(self, name):
        """Prepare an agent's addresses."""
        host = self.hosts.setdefault(name, loopback_address())
        if self.relayed and name not in self.links:
            self.links[name] = self.enter_context(SlowLink((host, REPLICATION_PORT)))

    def is_client(self, name):
        return name.endswith("-client")

    def config(self, name):
        host, region = self.hosts[name], region_of(name)
        documents = {"postgres": self.postgres[region]} if region in self.postgres else {"data": str(self.directory / name)}
        if self.is_client(name):
            documents = {"role": "client"}
        if self.relayed:
            documents |= {"bind": f"{host}:{REPLICATION_PORT}", "advertise": self.links[name].address}
        config = clustered(name, host, [f"{self.hosts[self.gateways[region]]}:{PORT}"], **self.sections)
        config["agent"]["region"] = region
        config["api"] = {"listen": self.api(name), **config.get("api", {})}
        config["documents"] = documents | config.get("documents", {})
        if name == self.gateways[region]:
            seeds = [f"{self.hosts[gateway]}:{WAN_PORT}" for gateway in self.gateways.values()]
            config["cluster"]["wan"] = {"bind": f"{host}:{WAN_PORT}", "seeds": seeds, "preset": "local"}
        if self.strong:
            config["consensus"] = {
                "bind": f"{host}:{CONSENSUS_PORT}",
                "data": str(self.directory / f"{name}-consensus"),
                "bootstrap": [name] if name == self.gateways[region] else [],
                "voters": 1,
                "hierarchy": {"bind": f"{host}:{GLOBAL_PORT}", "timing": GLOBAL_TIMING, "regions": sorted(self.gateways)},
            }
        return config

    def start(self, name, **options):
        """Start or restart an agent, with its earlier addresses and data."""
        self.agents[name] = self.enter_context(self.over.agent(name, self.config(name), **options))
        return self.agents[name]

    def api(self, name):
        return f"{self.hosts[name]}:15030"

    def client(self, name, timeout_s=30.0):
        return self.enter_context(Sidecar(self.api(name), timeout_s=timeout_s))

    def status(self, name):
        return self.agents[name].get("/status")["documents"]

    def wait_connected(self):
        stores = [name for name in self.hosts if not self.is_client(name)]
        others = len({region_of(name) if region_of(name) in self.postgres else name for name in stores}) - 1

        def is_connected(name):
            status = self.status(name)
            if self.is_client(name):
                return not status["error"]
            if status.get("partitions") and status["storage"] == "postgres":
                if status["partitions"].keys() != {f"{region_of(name)}/{other}" for other in stores if region_of(other) == region_of(name)}:
                    return False
            return not status.get("joining") and [peer["reachable"] for peer in status["replicas"]] == [True] * others

        try:
            wait_until(lambda: all(map(is_connected, self.hosts)), "the replicas to find each other")
        except AssertionError as error:
            for name, agent in self.agents.items():
                if agent.process.poll() is None:
                    error.add_note(f"{name}: {self.status(name)}")
            raise

    def cut(self, *names):
        """Stop direct replication among these agents, or among all. They still reach the others, and gossip continues."""
        for name in names or self.links:
            self.links[name].refuse()

    def heal(self):
        for link in self.links.values():
            link.accept()
