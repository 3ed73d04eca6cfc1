"""Three real gateways, with a link between eu and us that tests can break."""

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress

from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import KEY
from tests.harness.net.addresses import closed_address, loopback_address
from tests.harness.net.slow_link import SlowLink
from tests.harness.net.tunnel_server import echo_server
from tests.harness.wait import wait_until

PORT = 17970
TUNNELS = {name: PORT + index for index, name in enumerate(("echo", "direct", "resident", "private", "missing", "down", "web"), 1)}


class Gateways(ExitStack):
    def start(self, sections=None, wrapper=(), **security):
        self.wrapper = wrapper
        self.sections = sections or {}
        self.security = security or {"keys": [KEY]}
        self.hosts = {region: loopback_address() for region in ("eu", "us", "ap")}
        self.links = {region: self.enter_context(SlowLink((self.hosts[region], PORT))) for region in ("eu", "us")}
        echo = {"address": self.enter_context(echo_server())}
        self.ap = self.agent("ap")
        exports = {"echo": echo, "direct": echo, "resident": echo | {"regions": ["eu"]}, "private": echo | {"regions": ["ap"]}}
        exports |= {"down": {"address": closed_address()}, "web": {"address": self.ap.addresses["admin"]}}
        self.us = self.agent("us", exports=exports)
        tunnels = {name: {"listen": f"{self.hosts['eu']}:{port}", "region": "us", "via": ["ap"]} for name, port in TUNNELS.items()}
        tunnels["direct"]["via"] = []
        self.eu = self.agent("eu", {"web": {"hosts": ["localhost"], "endpoints": [tunnels["web"]["listen"]]}}, tunnels=tunnels)
        wait_until(lambda: all(one.metric("pilotfish_network_link_up") == 2 for one in (self.eu, self.us, self.ap)), "all links")
        return self

    def agent(self, region, services=None, **network):
        gateways = {name: {"address": f"{host}:{PORT}"} for name, host in self.hosts.items()}
        if region in self.links:
            gateways |= {name: {"address": link.address} for name, link in self.links.items()}
        network = {"bind": f"{self.hosts[region]}:{PORT}", "gateways": gateways, **self.security, **network}
        config = {"agent": {"id": region, "region": region}, "network": network, "services": services or {}, **self.sections}
        return self.enter_context(AgentProcess(config, wrapper=self.wrapper))

    @contextmanager
    def cut(self):
        for link in self.links.values():
            link.refuse()
        try:
            yield
        finally:
            for link in self.links.values():
                link.accept()

    def connect(self, tunnel):
        return connect((self.hosts["eu"], TUNNELS[tunnel]))

    def wait_for_hop(self, hop):
        wait_until(lambda: self.eu.metric("pilotfish_network_path", tunnel="echo", next_hop=hop), f"the path through {hop}")


def connect(address):
    """Connect to a tunnel, whose port is closed while it has no path, as after a stall."""
    opened = []

    def try_once():
        with suppress(ConnectionRefusedError):
            opened.append(socket.create_connection(address, 60))
        return opened

    wait_until(try_once, "the tunnel's port")
    return opened[0]


def refuses(address):
    with socket.socket() as sock:
        return sock.connect_ex(address) != 0


def echo(sock, data):
    def send():
        sock.sendall(data)
        sock.shutdown(socket.SHUT_WR)

    with ThreadPoolExecutor(1) as pool, sock.makefile("rb") as file:
        pool.submit(send)
        return file.read()


def reload(agent, **network):
    agent.config["network"] |= network
    agent.write()
    agent.post("/reload")


def ping(sock):
    sock.sendall(b"a")
    assert sock.recv(1) == b"a"
