"""Three real gateways, with a link between eu and us that tests can break."""

import base64
import random
import socket
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

from pilotfish import Update
from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import KEY
from tests.harness.documents.regions import REPLICATION_PORT, DocumentRegions
from tests.harness.net.addresses import closed_address, loopback_address
from tests.harness.net.certificate_authority import Authority
from tests.harness.net.slow_link import SlowLink
from tests.harness.net.tunnel_server import echo_server
from tests.harness.wait import wait_until

PORT = 17970
TUNNELS = {name: PORT + index for index, name in enumerate(("echo", "direct", "resident", "private", "missing", "down", "web"), 1)}


class Gateways(ExitStack):
    def start(self, **security):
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
        return self.enter_context(AgentProcess({"agent": {"region": region}, "network": network, "services": services or {}}))

    def connect(self, tunnel):
        return socket.create_connection((self.hosts["eu"], TUNNELS[tunnel]), 60)

    def wait_for_hop(self, hop):
        wait_until(lambda: self.eu.metric("pilotfish_network_path", tunnel="echo", next_hop=hop), f"the path through {hop}")


@pytest.fixture(scope="module")
def gateways():
    with Gateways() as stack:
        yield stack.start()


def echo(sock, data):
    def send():
        sock.sendall(data)
        sock.shutdown(socket.SHUT_WR)

    with ThreadPoolExecutor(1) as pool, sock.makefile("rb") as file:
        pool.submit(send)
        return file.read()


def test_closed_and_reset_connections_are_released(gateways):
    with gateways.connect("echo") as closed, gateways.connect("echo") as abandoned:
        assert echo(closed, b"hello") == b"hello"
        abandoned.sendall(bytes(50_000))
        assert abandoned.recv(1) == b"\0"
    wait_until(lambda: not any(one.metric("pilotfish_network_open_connections") for one in (gateways.eu, gateways.us)), "the release")


def test_proxied_request_crosses_the_tunnel(gateways):
    with urllib.request.urlopen(
        urllib.request.Request(f"{gateways.eu.url}/metrics", headers={"Host": "localhost"}), timeout=60
    ) as response:
        assert b'peer_region="eu"' in response.read()


def test_cut_link_is_bypassed_only_through_permitted_regions(gateways):
    data = random.Random(1).randbytes(3_000_000)
    with gateways.connect("echo") as free, gateways.connect("direct") as direct, gateways.connect("resident") as resident:
        for sock in (free, direct, resident):
            sock.sendall(b"a")
            assert sock.recv(1) == b"a"
        for link in gateways.links.values():
            link.stall()
        try:
            direct.sendall(b"b")
            resident.sendall(b"b")
            assert echo(free, data) == data
            assert gateways.ap.metric("pilotfish_network_relayed_bytes_total") > 2 * len(data)
            for sock in (direct, resident):
                sock.settimeout(0.05)
                with pytest.raises(TimeoutError):
                    sock.recv(1)
                sock.settimeout(60)
        finally:
            for link in gateways.links.values():
                link.flow()
        assert echo(direct, b"c") == echo(resident, b"c") == b"bc"


@pytest.mark.slow
def test_slow_link_is_bypassed(gateways):
    gateways.wait_for_hop("us")
    for latency_s, hop in ((0.1, "ap"), (0.0, "us")):
        for link in gateways.links.values():
            link.latency_s = latency_s
        gateways.wait_for_hop(hop)
    assert gateways.eu.metric("pilotfish_network_path_changes_total", peer_region="us") >= 2


@pytest.mark.parametrize("tunnel", ["private", "missing", "down"])
def test_unavailable_export_resets_the_client(gateways, tunnel):
    with pytest.raises(ConnectionResetError), gateways.connect(tunnel) as sock:
        sock.recv(1)


def test_gateway_with_another_key_is_refused(gateways):
    remote = {"us": {"address": f"{gateways.hosts['us']}:{PORT}"}}
    network = {"bind": f"{loopback_address()}:{PORT}", "keys": [base64.b64encode(b"another key 1234").decode()], "gateways": remote}
    with AgentProcess({"agent": {"region": "ap"}, "network": network}) as stranger:
        wait_until(lambda: gateways.us.event("peer_refused"), "the refusal")
        assert stranger.metric("pilotfish_network_link_up") == 0


def test_gateways_authenticate_by_certificate(tmp_path):
    files = Authority().write(tmp_path / "tls", "spiffe://fish.test/gateway")
    tls = {"certificate": files.certificate, "key": files.key, "authorities": files.authorities, "trust_domain": "fish.test"}
    with Gateways() as stack, stack.start(keys=[], tls=tls).connect("echo") as sock:
        assert echo(sock, bytes(200_000)) == bytes(200_000)


def test_keys_are_masked(gateways):
    assert KEY not in str(gateways.eu.get("/config"))


class TunnelledRegions(DocumentRegions):
    def config(self, name):
        """Only a tunnel reaches a replica: nothing listens at its advertised address."""
        config, host, other = super().config(name), self.hosts[name], "us" if name == "eu" else "eu"
        config["documents"] |= {"bind": f"{host}:{REPLICATION_PORT}", "advertise": f"{host}:{PORT - 1}"}
        config["network"] = {
            "bind": f"{host}:{PORT}",
            "gateways": {other: {"address": f"{self.hosts[other]}:{PORT}"}},
            "exports": {"documents": {"address": f"{host}:{REPLICATION_PORT}"}},
            "tunnels": {"documents": {"listen": f"{host}:{PORT + 1}", "region": other, "traffic_class": "replication"}},
            "redirects": {f"{self.hosts[other]}:{PORT - 1}": f"{host}:{PORT + 1}"},
        }
        return config


class RegionsWithoutGateway(DocumentRegions):
    def config(self, name):
        config = super().config(name)
        config["documents"]["bind"] = f"{self.hosts[name]}:{REPLICATION_PORT}"
        return config | {"network": {"redirects": {f"{host}:{REPLICATION_PORT}": closed_address() for host in self.hosts.values()}}}


@pytest.mark.parametrize("kind", [TunnelledRegions, RegionsWithoutGateway])
def test_replication_uses_the_tunnel_or_falls_back(tmp_path, kind):
    with kind(tmp_path, "eu", "us", relayed=False) as regions:
        regions.client("eu").documents.document("scenes", "inn").update(Update().set("title", "Inn"))
        assert wait_until(regions.client("us").documents.document("scenes", "inn").get, "the document").value == {"title": "Inn"}
        assert bool(regions.agents["eu"].metric("pilotfish_network_sent_bytes_total", traffic_class="replication")) == (
            kind is TunnelledRegions
        )
