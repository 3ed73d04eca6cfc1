"""Document replicas in eu and us behind separate gateways. ap has a gateway but no replica."""

import random

import pytest

from pilotfish import Update
from tests.harness.documents.regions import REPLICATION_PORT, DocumentRegions
from tests.harness.net.certificate_authority import Authority
from tests.harness.net.gateways import PORT, Gateways, reload
from tests.harness.wait import wait_until

OTHER = {"eu": "us", "us": "eu"}
TEXT = random.Random(1).randbytes(30_000).hex()


class Replicas(DocumentRegions):
    def __init__(self, directory, gateways, **sections):
        super().__init__(directory, *OTHER, **sections)
        self.network = gateways

    def config(self, name):
        return super().config(name) | {"network": {}}

    def redirect(self, **options):
        for name, other in OTHER.items():
            tunnel = {"listen": f"{self.hosts[name]}:{PORT}", "region": other, "via": ["ap"], "traffic_class": "replication"}
            export = {"address": f"{self.hosts[name]}:{REPLICATION_PORT}"}
            reload(getattr(self.network, name), exports={"docs": export}, tunnels={"docs": tunnel | {"redirected": True} | options})
            reload(self.agents[name], redirects={self.links[other].address: tunnel["listen"]})

    def write(self, name):
        self.client("eu").documents.document("users", name).update(Update().set("text", TEXT))
        return self.client("us").documents.document("users", name)

    def replicate(self, name):
        assert wait_until(self.write(name).get, "the document").value == {"text": TEXT}


@pytest.fixture(scope="module")
def gateways():
    with Gateways() as stack:
        yield stack.start()


def relayed(gateways):
    return gateways.ap.metric("pilotfish_network_sent_bytes_total", traffic_class="replication")


def test_restricted_collection_never_crosses_another_region(tmp_path, gateways):
    before = relayed(gateways)
    with Replicas(tmp_path, gateways, documents={"collections": {"users": {"regions": ["eu", "us"]}}}) as replicas:
        replicas.redirect()
        replicas.cut()
        replicas.replicate("before")
        wait_until(lambda: gateways.eu.get("/status")["network"]["paths"][0]["via"] == [], "the restriction to reach the gateway")
        with gateways.cut():
            pending = replicas.write("during")
            wait_until(lambda: not gateways.eu.metric("pilotfish_network_path"), "the loss of the only permitted path")
            assert pending.get() is None
        wait_until(pending.get, "the document")
    assert relayed(gateways) == before


@pytest.mark.slow
def test_replication_continues_through_a_third_gateway(tmp_path, gateways):
    with Replicas(tmp_path, gateways) as replicas:
        replicas.redirect()
        replicas.cut()
        replicas.replicate("before")
        before = relayed(gateways)
        with gateways.cut():
            replicas.replicate("during")
        assert relayed(gateways) - before > len(TEXT) / 2


@pytest.mark.slow
def test_replicas_connect_directly_until_the_tunnel_works(tmp_path, gateways):
    with Replicas(tmp_path, gateways) as replicas:
        replicas.redirect(redirected=False)
        for link in replicas.links.values():
            link.cut()
        replicas.replicate("direct")
        wait_until(lambda: replicas.agents["eu"].event("network_redirect_failed"), "the warning")
        replicas.redirect()
        wait_until(lambda: not any(link.open_count for link in replicas.links.values()), "the move to the tunnel")
        replicas.replicate("tunnelled")


@pytest.mark.slow
def test_replicas_use_renewed_certificates(tmp_path, gateways):
    class Secured(Replicas):
        def config(self, name):
            config = super().config(name)
            config["cluster"]["tls"] = tls
            return config

    files = Authority().write(tmp_path / "tls", "spiffe://fish.test/agent")
    tls = {"certificate": files.certificate, "key": files.key, "authorities": files.authorities, "trust_domain": "fish.test"}
    with Secured(tmp_path, gateways) as replicas:
        Authority().write(tmp_path / "tls", "spiffe://fish.test/agent")
        wait_until(lambda: replicas.agents["eu"].event("certificates_read"), "the renewal")
        replicas.agents["us"].stop()
        replicas.start("us")
        replicas.redirect()
        replicas.cut()
        replicas.replicate("renewed")
