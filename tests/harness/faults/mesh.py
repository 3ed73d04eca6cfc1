"""A caller and two pods of a Service under strict mTLS, and the faults of the injector and of the pods' sidecars."""

from contextlib import contextmanager
from functools import partial

import httpx

from tests.harness.faults.cell import Deployment
from tests.harness.faults.http import Orders
from tests.harness.faults.injection import Machines, dropping, open_flows, paused, stuttering
from tests.harness.kubernetes.injector import InjectorProcess
from tests.harness.kubernetes.mesh import Mesh, ready
from tests.harness.net.addresses import loopback_address
from tests.harness.wait import wait_until

PODS = ("api-1", "api-2")
CALLERS = 3


class Sidecars(Deployment):
    certificate_lifetime = "24h"

    def start(self):
        self.machines = Machines(self.folder, "web", *PODS)
        self.mesh = self.enter_context(Mesh(self.folder, certificate_lifetime=self.certificate_lifetime))
        self.orders = self.enter_context(Orders())
        self.port = port = self.orders.server_port
        self.hosts = {name: loopback_address() for name in PODS}
        self.agents = {}
        cluster_ip = loopback_address()
        for name, host in self.hosts.items():
            self.mesh.register(name, host)
            addresses = [host, cluster_ip] if name == PODS[-1] else [host]  # in place of kube-proxy
            self.start_agent(name, {}, expose=[f"{address}:{port}" for address in addresses])
        endpoints = {
            "addressType": "IPv4",
            "ports": [{"name": "http", "port": port}],
            "endpoints": [{"addresses": [one]} for one in self.hosts.values()],
        }
        self.mesh.api.put("endpointslices", "api", {"labels": {"kubernetes.io/service-name": "api"}}, **endpoints)
        self.mesh.api.put("services", "api", spec={"clusterIPs": [cluster_ip], "ports": [{"name": "http", "port": port}]})
        self.start_agent("web", {"egress": {"unmatched": "pass"}})

    def start_agent(self, name, config, **identity):
        agent = self.mesh.agent(name, config, **identity)
        del agent.config["discovery"]["timeout"], agent.config["discovery"]["fallback_after"]
        agent.wrapper = self.machines.wrapper(name)
        self.agents[name] = ready(self.enter_context(agent))

    def clients(self):
        http = self.enter_context(httpx.Client(proxy=self.agents["web"].url, verify=False))
        return {f"web {number}": partial(self.orders.place, http, f"http://api:{self.port}/") for number in range(CALLERS)}

    def verify(self):
        self.orders.verify()


class ShortLivedSidecars(Sidecars):
    """A CA rotation takes two certificate lifetimes."""

    certificate_lifetime = "30s"


def slow(deployment):
    return stuttering(deployment.mesh.injector.process.pid)


def hung(deployment):
    return paused(deployment.mesh.injector.process.pid)


def cut_from_caller(deployment):
    return dropping(deployment.machines.packets("web", deployment.mesh.injector.event("ready")["issuer"]))


@contextmanager
def restarted(deployment):
    """With a new serving certificate, and no memory of the cluster."""
    old = deployment.mesh.injector
    old.kill()
    old.process.wait()
    issuer = {**old.config["issuer"], "listen": old.event("ready")["issuer"]}
    (deployment.folder / "restarted").mkdir()
    new = InjectorProcess(deployment.folder / "restarted", api=old.config["api"], issuer=issuer, discovery=old.config["discovery"])
    deployment.enter_context(new)
    yield


@contextmanager
def ca_rotated(deployment):
    """Until no sidecar trusts the old root."""
    old_root = deployment.mesh.api.identity.bundle()
    deployment.mesh.add_injector("next", ca_generation=1)
    bundles = [deployment.folder / name / "bundle.pem" for name in deployment.agents]
    wait_until(lambda: all(old_root not in one.read_text() for one in bundles), "the old root to be retired", 180, interval_s=0.5)
    yield


def slow_sidecar(deployment):
    return stuttering(deployment.agents["api-1"].pid)


def hung_sidecar(deployment):
    return paused(deployment.agents["api-1"].pid)


def sidecar_cut_from_caller(deployment):
    return dropping(deployment.machines.packets("web", deployment.hosts["api-1"]))


def flows_dropped(deployment):
    """As when a firewall forgets the open connections. New ones work."""
    pods = deployment.hosts.values()
    return dropping(*open_flows(deployment.agents["web"].pid, lambda peer: peer.ip in pods))
