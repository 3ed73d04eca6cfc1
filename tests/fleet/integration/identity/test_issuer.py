"""Real agents get their certificates from a real issuer."""

import contextlib
import ssl
import threading
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from agent.fleet.identity.authority import CERTIFICATES_PATH, ISSUER_NAME, new_request
from tests.harness.agent import AgentProcess
from tests.harness.kubernetes.identity_api import IdentityApi, token
from tests.harness.proxy.sidecars import DOMAIN, SERVER
from tests.harness.proxy.tcp_server import connect, echo, exchange, tcp_server
from tests.harness.wait import BOUND_S, wait_until

pytestmark = pytest.mark.xdist_group("issuer")


def url_of(injector):
    return "https://" + injector.event("ready")["issuer"]


@contextlib.contextmanager
def workloads(api, injector, folder):
    def section(account):
        (folder / f"{account}.token").write_text(token(account))
        files = {"token_file": str(folder / f"{account}.token"), "directory": str(folder / account)}
        return {"issuer": {"url": url_of(injector), "trust_bundle": api.bundle(), **files}}

    with tcp_server(echo) as app:
        inbound = {"listen": {"ingress": "127.0.0.1:0"}, "application": {"endpoints": [app], "protocol": "tcp"}}
        with AgentProcess({**inbound, "identity": section("orders")}) as server:
            services = {"app": {"endpoints": server.addresses["ingress"], "identity": SERVER, "timeouts": {"connect": BOUND_S}}}
            with AgentProcess({"listen": {"tcp": {"app": "127.0.0.1:0"}}, "services": services, "identity": section("web")}) as client:
                wait_until(lambda: client.call("/readyz")[0] == server.call("/readyz")[0] == 200, "certificates")
                yield client, server


@pytest.fixture(scope="module")
def issuer(tmp_path_factory):
    with IdentityApi() as api, api.injector(tmp_path_factory.mktemp("issuer")) as injector:
        yield api, injector


@pytest.mark.parametrize(
    ("bearer", "body", "status"),
    [
        (token("web"), None, 200),
        ("expired", None, 401),
        (token("web", audience="vault"), None, 401),
        ("pilotfish|kubernetes-admin", None, 401),
        (token("web"), "not a request", 400),
        pytest.param(token("web"), "x" * 9000, 413, id="oversized"),
    ],
)
def test_only_service_account_tokens_get_certificates(issuer, bearer, body, status):
    api, injector = issuer
    context = ssl.create_default_context(cadata=api.bundle())
    context.verify_flags |= ssl.VERIFY_X509_STRICT
    with httpx.Client(verify=context, trust_env=False, timeout=BOUND_S, headers={"Authorization": f"Bearer {bearer}"}) as http:
        reply = http.post(url_of(injector) + CERTIFICATES_PATH, content=body or new_request()[1], extensions={"sni_hostname": ISSUER_NAME})
    assert reply.status_code == status


def test_outage_stops_neither_traffic_nor_a_restart(issuer, tmp_path, monkeypatch):
    api, injector = issuer
    with workloads(api, injector, tmp_path) as (client, server):
        assert server.get("/status")["identity"]["id"] == DOMAIN + SERVER
        monkeypatch.setattr(api, "down", True)
        client.stop()
        with AgentProcess(client.config) as restarted:
            wait_until(lambda: "503" in restarted.get("/status")["identity"]["renewal_error"], "a failed renewal")
            assert restarted.call("/readyz")[0] == 200
            assert exchange(restarted.addresses["tcp:app"][0], b"still up") == b"still up"
            api.down = False
            wait_until(lambda: restarted.event("certificate issued"), "a renewal")


def test_recreated_pod_forgets_a_discarded_ca_that_its_volume_holds(tmp_path):
    with IdentityApi() as api:
        with api.injector(tmp_path / "first") as first, workloads(api, first, tmp_path) as (client, _):
            leaked, config = api.bundle(), client.config
            with IdentityApi() as fresh, fresh.injector(tmp_path / "second"):
                config["identity"]["issuer"]["trust_bundle"] = fresh.bundle()
            client.stop()
            with AgentProcess(config) as recreated:  # its issuer still has the leaked key
                wait_until(lambda: "CERTIFICATE_VERIFY_FAILED" in recreated.get("/status")["identity"]["renewal_error"], "the refusal")
                assert recreated.get("/status")["identity"]["id"] == ""
        api.secret = None
        with api.injector(tmp_path / "third") as third, workloads(api, third, tmp_path) as (client, _):
            assert exchange(client.addresses["tcp:app"][0], b"new") == b"new"
            assert leaked not in (tmp_path / "web" / "bundle.pem").read_text()


@pytest.mark.slow
def test_leaf_and_ca_rotation_fail_no_connection(tmp_path):
    life = {"certificate_lifetime": "15s"}
    done = threading.Event()

    def load(address):
        count = 0
        with connect(address) as held:
            while not done.wait(0.02):
                assert exchange(address, b"new") == b"new"
                held.sendall(b"h")
                assert held.recv(1) == b"h"
                count += 1
        return count

    with (
        IdentityApi() as api,
        api.injector(tmp_path / "first", **life) as first,
        workloads(api, first, tmp_path) as (client, server),
        ThreadPoolExecutor() as pool,
    ):
        old_root, address = api.bundle(), client.addresses["tcp:app"][0]
        loads = [pool.submit(load, address) for _ in range(2)]
        try:
            with api.injector(tmp_path / "second", ca_generation=1, **life):
                assert api.bundle().count("BEGIN") == 2
            bundles = [tmp_path / account / "bundle.pem" for account in ("web", "orders")]
            wait_until(lambda: all(old_root not in bundle.read_text() for bundle in bundles), "the old root to be retired", 100)
        finally:
            done.set()
        assert all(one.result() > 10 for one in loads)
        assert exchange(address, b"after") == b"after"
        assert server.metric("pilotfish_tls_handshakes_total", result="failed") == 0
        assert client.metric("pilotfish_identity_renewals_total", result="ok") >= 3
