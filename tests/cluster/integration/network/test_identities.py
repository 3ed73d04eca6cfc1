"""Gateways that authenticate with workload certificates."""

from contextlib import ExitStack

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import KEY
from tests.harness.net.addresses import loopback_address
from tests.harness.net.certificate_authority import Authority
from tests.harness.net.gateways import PORT, reload
from tests.harness.net.tunnel_server import echo_server
from tests.harness.proxy.tcp_server import exchange
from tests.harness.wait import wait_until

GATEWAY = "spiffe://cluster.local/ns/pilotfish/sa/gateway"


class Pair(ExitStack):
    def __init__(self, folder):
        super().__init__()
        self.folder, self.root = folder, Authority()
        self.addresses = {region: f"{loopback_address()}:{PORT}" for region in ("eu", "us")}
        self.tunnel = f"{loopback_address()}:{PORT}"

    def config(self, region, identity=GATEWAY, root=None, **network):
        other = "us" if region == "eu" else "eu"
        network |= {"bind": self.addresses[region], "gateways": {other: {"address": self.addresses[other]}}}
        if region == "eu":
            network["tunnels"] = {"echo": {"listen": self.tunnel, "region": "us"}}
        else:
            network["exports"] = {"echo": {"address": self.enter_context(echo_server())}}
        config = {"agent": {"region": region}, "network": network}
        if identity:
            files = (root or self.root).write(self.folder / region, identity)
            config["identity"] = {"certificate": files.certificate, "key": files.key, "authorities": files.authorities}
            network["gateways"][other]["identity"] = "/ns/pilotfish/sa/gateway"
        return config

    def start(self, region, **options):
        return self.enter_context(AgentProcess(self.config(region, **options)))

    def wait_for_link(self, agent, identity):
        def links():
            return [(link["up"], link["identity"]) for link in agent.get("/status")["network"]["links"]]

        wait_until(lambda: links() == [(True, identity)], f"a link with {identity or 'keys'}")
        # A tunnel that has lost its path refuses connections until the gateway's next tick.
        wait_until(lambda: exchange(self.tunnel, b"hello") == b"hello", "the tunnel to carry a connection")


@pytest.fixture
def pair(tmp_path):
    with Pair(tmp_path) as pair:
        yield pair


def test_gateways_link_by_identity_until_another_is_expected(pair):
    eu, _ = pair.start("eu"), pair.start("us")
    pair.wait_for_link(eu, GATEWAY)
    reload(eu, gateways={"us": {"address": pair.addresses["us"], "identity": "/ns/other/*"}})
    wait_until(lambda: not eu.metric("pilotfish_network_link_up"), "the link to close")


@pytest.mark.slow
@pytest.mark.parametrize("stranger", [{"identity": "spiffe://cluster.local/ns/games/sa/game"}, {"identity": "", "keys": [KEY]}])
def test_other_workloads_and_the_cluster_keys_are_refused(pair, stranger):
    config = pair.config("eu") | {"cluster": {"bind": f"{loopback_address()}:0", "keys": [KEY]}}
    eu = pair.enter_context(AgentProcess(config))
    pair.start("us", **stranger)
    wait_until(lambda: eu.event("peer_refused"), "the refusal")
    assert not eu.metric("pilotfish_network_link_up")


@pytest.mark.slow
@pytest.mark.parametrize("before", [{"identity": ""}, {"root": Authority()}], ids=["no certificate", "another root"])
def test_own_keys_carry_the_link_until_both_ends_have_certificates(pair, before):
    eu, us = pair.start("eu", keys=[KEY]), pair.start("us", keys=[KEY], **before)
    pair.wait_for_link(eu, "")
    assert "uses the shared keys" in str(eu.get("/status")["network"]["problems"])
    us.stop()
    pair.start("us", keys=[KEY])
    pair.wait_for_link(eu, GATEWAY)
