"""HTTP, documents, consensus and gossip while the IP link between eu and us degrades. ap only relays and gossips."""

import ctypes
import os
import random
import re
import urllib.request
from contextlib import ExitStack, closing
from itertools import combinations, count

import pytest

from agent.cluster.network.core.paths import THROUGHPUT_TTL_S
from pilotfish import Sidecar, SidecarError, Update
from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import clustered
from tests.harness.net.namespace import NEW_NETWORK, own_network
from tests.harness.net.wire import Wire, open_device
from tests.harness.wait import BOUND_S, wait_until

pytestmark = pytest.mark.slow

HOSTS = {"ap": "192.0.2.1", "us": "192.0.2.2", "eu": "192.0.2.3"}
REPLICA_PORTS = {"documents": 7950, "consensus": 7949}
DELAY_S, BITS_PER_S = 0.005, 50e6


def config(region, directory):
    host, other = HOSTS[region], "us" if region == "eu" else "eu"
    config = clustered(region, host, [])
    config["agent"]["region"] = region
    config["cluster"]["wan"] = {"bind": f"{host}:7947", "seeds": [f"{seed}:7947" for seed in HOSTS.values()], "preset": "local"}
    config["network"] = {"bind": f"{host}:7960", "gateways": {name: {"address": f"{at}:7960"} for name, at in HOSTS.items()}}
    if region == "ap":
        return config
    path = {"region": other, "via": ["ap"]}
    replication = path | {"traffic_class": "replication", "redirected": True}
    config["network"] |= {
        "exports": {name: {"address": f"{host}:{port}"} for name, port in (REPLICA_PORTS | {"web": 15021}).items()},
        "tunnels": {name: replication | {"listen": f"127.0.0.1:{port}"} for name, port in REPLICA_PORTS.items()},
        "redirects": {f"{HOSTS[other]}:{port}": f"127.0.0.1:{port}" for port in REPLICA_PORTS.values()},
    }
    config["network"]["tunnels"]["web"] = path | {"listen": "127.0.0.1:7001"}
    hierarchy = {"bind": f"{host}:7949", "regions": ["eu", "us"]}
    return config | {
        "listen": {"health": f"{host}:15021"},
        "api": {"listen": f"unix:{directory}/{region}.sock"},
        "services": {"web": {"hosts": ["localhost"], "endpoints": ["127.0.0.1:7001"]}},
        "documents": {"data": f"{directory}/{region}", "bind": f"{host}:7950"},
        "consensus": {
            "bind": f"{host}:7948",
            "data": f"{directory}/{region}-log",
            "bootstrap": [region],
            "voters": 1,
            "hierarchy": hierarchy,
        },
    }


class Regions:
    """Leaves the calling thread in eu."""

    def __init__(self, stack, directory):
        devices, namespaces = {}, {}
        for region, host in HOSTS.items():
            stack.enter_context(own_network(f"{host}/32"))
            namespaces[region] = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
            stack.callback(os.close, namespaces[region])
            devices |= {(region, other): open_device(f"to-{other}", host, HOSTS[other]) for other in HOSTS.keys() - {region}}
        wires = [Wire(devices[one, other], devices[other, one], DELAY_S, BITS_PER_S) for one, other in combinations(HOSTS, 2)]
        self.detour, _, self.direct = (stack.enter_context(closing(wire)) for wire in wires)
        for region, namespace in namespaces.items():
            assert ctypes.CDLL(None).setns(namespace, NEW_NETWORK) == 0
            # A wrapper bypasses the fork server, which is in another namespace.
            self.eu = stack.enter_context(AgentProcess(config(region, directory), wrapper=("env",)))
        self.clients = [stack.enter_context(Sidecar(f"unix:{directory}/{region}.sock", timeout_s=30)) for region in ("eu", "us")]
        self.serial = count()

    def hops(self):
        return {path["tunnel"]: path["next_hop"] for path in self.eu.get("/status")["network"]["paths"]}

    def fetch(self, path):
        """From the health port of us, through eu's proxy."""
        with urllib.request.urlopen(urllib.request.Request(self.eu.url + path, headers={"Host": "localhost"}), timeout=60) as response:
            return response.read().decode()

    def exchange(self):
        """An HTTP request, then a strong write and read, which need both replication and global consensus."""
        assert 'peer_region="eu"' in self.fetch("/metrics")
        text = random.Random(next(self.serial)).randbytes(50_000).hex()
        writer, reader = (client.documents.document("scenes", "inn", consistency="strong") for client in self.clients)

        def replicated():
            try:
                writer.update(Update().set("text", text))
                return reader.get()
            except SidecarError:  # an election
                return None

        assert wait_until(replicated, "a strong write").value == {"text": text}


@pytest.fixture
def regions(tmp_path_factory):
    """Not shared between tests, because a gateway remembers a link's loss and capacity for up to a minute."""
    with ExitStack() as stack:
        regions = Regions(stack, tmp_path_factory.mktemp("wan"))
        regions.exchange()
        # On a busy machine, that exchange can leave a low capacity estimate, which must expire first.
        wait_until(lambda: set(regions.hops().values()) == {"us"}, "the direct path", THROUGHPUT_TTL_S + BOUND_S)
        yield regions


def test_traffic_leaves_a_slow_link(regions):
    regions.direct.delay_s = 0.1
    wait_until(lambda: regions.exchange() or set(regions.hops().values()) == {"ap"}, "the detour")
    before = regions.detour.carried_bytes
    regions.exchange()
    assert regions.detour.carried_bytes - before > 50_000


def test_everything_bypasses_a_cut_link(regions):
    regions.direct.loss = 1.0
    regions.exchange()
    assert set(regions.hops().values()) == {"ap"}
    assert "us" in regions.eu.post("/cache/purge", {"tag": "a", "wait": "1s"})["unreachable"]  # acknowledgements are not relayed
    wait_until(lambda: re.search(r"^pilotfish_mesh_invalidations_received_total.* 1", regions.fetch("/metrics"), re.M), "the purge")


@pytest.mark.parametrize("fault", [{"loss": 0.15}, {"bits_per_s": 400e3}], ids=["lossy", "narrow"])
def test_replication_leaves_a_worse_link(regions, fault):
    vars(regions.direct).update(fault)
    wait_until(lambda: regions.exchange() or regions.hops()["documents"] == "ap", "the detour")
    regions.exchange()
