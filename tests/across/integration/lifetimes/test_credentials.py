"""Certificates and tokens are renewed, and the old ones expire, under traffic."""

import ssl
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import grpc
import httpx
import pytest
from cryptography import x509
from msgspec.structs import replace

from agent.fleet.coordinator.scaling.keda import METRIC
from agent.fleet.injector.renewal import issue
from pilotfish import Sidecar
from tests.fleet.integration.identity.test_issuer import workloads
from tests.harness import access
from tests.harness.agent import AgentProcess
from tests.harness.completions import ScriptedModel
from tests.harness.coordinator.processes import CoordinatorProcess
from tests.harness.kubernetes.identity_api import IdentityApi, token
from tests.harness.kubernetes.injector import SERVICE, InjectorProcess
from tests.harness.net import host_certificate
from tests.harness.process.wallclock import COMPILER, WallClocks
from tests.harness.proxy.tcp_server import connect, exchange
from tests.harness.traffic import Traffic
from tests.harness.wait import wait_until

pytestmark = pytest.mark.slow


def has_expired(pem):
    return datetime.now(UTC) > x509.load_pem_x509_certificate(pem).not_valid_after_utc + timedelta(seconds=1)


class ExpiringTokens(IdentityApi):
    """Once `first_have_expired`, only tokens that start with `renewed-` are valid."""

    first_have_expired = False

    def respond(self, method, path, body):
        if path.endswith("/tokenreviews"):
            bearer = body["spec"]["token"]
            is_valid = bearer.startswith("renewed-") or not self.first_have_expired
            body = {"spec": {"token": bearer.removeprefix("renewed-") if is_valid else ""}}
        return super().respond(method, path, body)


def test_the_ca_its_certificates_and_projected_tokens_expire(tmp_path):
    with (
        ExpiringTokens() as api,
        api.injector(tmp_path / "issuer", certificate_lifetime="15s", ca_lifetime="90s") as injector,
        workloads(api, injector, tmp_path) as (client, server),
        connect(client.addresses["tcp:app"][0]) as held,
    ):
        first_ca = api.bundle().encode()

        def echo(number):
            assert exchange(client.addresses["tcp:app"][0], b"new") == b"new"
            held.sendall(b"h")
            assert held.recv(1) == b"h"

        with Traffic(echo) as traffic:
            for account in ("web", "orders"):
                (tmp_path / f"{account}.token").write_text(f"renewed-{token(account)}")
            api.first_have_expired = True
            traffic.until(lambda: has_expired(first_ca), "the first CA to expire")
        assert server.metric("pilotfish_tls_handshakes_total", result="failed") == 0


def test_the_webhooks_certificate_expires(tmp_path):
    with InjectorProcess(tmp_path) as injector:
        first, second = (issue([SERVICE], datetime.now(UTC), timedelta(seconds=seconds)) for seconds in (30, 3600))
        injector.certify(first)
        wait_until(lambda: injector.ask("/healthz"), "the short certificate", interval_s=0.2)
        injector.authority += second.authority  # the renewal job publishes the new CA first

        def review(number):
            assert injector.review(None, operation="DELETE")["allowed"]

        with Traffic(review) as traffic:
            injector.certify(replace(second, authority=injector.authority))
            traffic.until(lambda: has_expired(first.certificate), "the first certificate to expire")


@pytest.mark.parametrize("api_key", [False, True])
def test_a_users_token_expires_after_the_next_was_issued(tmp_path, api_key):
    turn = {"model": "mira", "messages": [{"role": "user", "content": "Hello"}]}
    with (
        ScriptedModel() as model,
        AgentProcess({**model.sections(), "documents": {"data": str(tmp_path)}}) as agent,
        Sidecar(agent.addresses["api"][0], timeout_s=60) as backend,
        httpx.Client(base_url=f"http://{agent.addresses['rooms'][0]}/v1", timeout=60, trust_env=False) as http,
    ):
        tokens = []

        def write_with(bearer):
            return http.post("/chat/completions", json=turn, headers={"Authorization": f"Bearer {bearer}"})

        def renew_and_write(number):
            tokens.append(backend.user_token("ann", conversations={"mira": "write"}, ttl_s=8, api_key=api_key))
            write_with(tokens[-1]).raise_for_status()

        with Traffic(renew_and_write, pause_s=0.3) as traffic:
            expires_at = time.time() + 9
            traffic.until(lambda: time.time() > expires_at, "the first token to expire")
        assert write_with(tokens[0]).status_code == 401


@pytest.mark.skipif(not COMPILER, reason="no C compiler")
def test_an_access_token_expires_after_the_next_was_added(tmp_path):
    clocks = WallClocks(tmp_path)
    expires = (datetime.now(UTC) + timedelta(days=3)).date().isoformat()
    tokens = [access.token("first", "admin", expires=expires), access.token("next", "admin")]
    with AgentProcess({**access.STATE, "access": {"tokens": tokens}}, wrapper=clocks.wrapper("agent")) as agent:

        def statuses(secret):
            return {access.send(agent, secret, line)[0] for line in ("GET /status", "GET /v1/kv?prefix=a")}

        def read(number):
            assert statuses("next") == {200}

        wait_until(lambda: statuses("first") == {200}, "the first token to work")
        with Traffic(read) as traffic:
            clocks.jump("agent", 4 * 86_400)
            traffic.until(lambda: statuses("first") == {401}, "the first token to expire")


def test_the_certificate_for_external_metrics_expires(tmp_path):
    served = host_certificate.write(tmp_path, "first", lifetime_s=30)
    renewed = host_certificate.write(tmp_path, "second")
    first = Path(served.certificate).read_bytes()
    trust = ssl.create_default_context(cafile=served.certificate)
    trust.load_verify_locations(renewed.certificate)
    with CoordinatorProcess({"scaling": {"external_metrics": {"listen": "127.0.0.1:0", "tls": served._asdict()}}}) as coordinator:
        address = wait_until(lambda: coordinator.event("scaling_served"), "the listener")["address"]

        def discover(number):
            httpx.get(
                f"https://{address}/apis/external.metrics.k8s.io/v1beta1", verify=trust, timeout=60, trust_env=False
            ).raise_for_status()

        with Traffic(discover, pause_s=0.2) as traffic:
            Path(renewed.key).replace(served.key)
            Path(renewed.certificate).replace(served.certificate)
            traffic.until(lambda: has_expired(first), "the first certificate to expire")


def test_the_certificates_of_keda_and_its_scaler_expire(tmp_path):
    """KEDA keeps its pooled connection, and presents a renewed certificate only on a new one."""
    served, old_client = (host_certificate.write(tmp_path, name, lifetime_s=30) for name in ("scaler", "keda"))
    renewed, new_client = (host_certificate.write(tmp_path, name) for name in ("scaler-2", "keda-2"))

    def read(*paths):
        return b"".join(Path(path).read_bytes() for path in paths)

    roots = read(served.certificate, renewed.certificate)
    authorities = tmp_path / "ca.crt"
    authorities.write_bytes(read(old_client.certificate))
    tls = {**served._asdict(), "authorities": str(authorities)}
    with CoordinatorProcess({"scaling": {"keda": {"listen": "127.0.0.1:0", "tls": tls}}}) as coordinator:
        address = wait_until(lambda: coordinator.event("scaling_served"), "the listener")["address"]

        def dial(client):
            credentials = grpc.ssl_channel_credentials(roots, read(client.key), read(client.certificate))
            return grpc.secure_channel(address, credentials, [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)])

        def poll(channel):
            assert METRIC.encode() in channel.unary_unary("/externalscaler.ExternalScaler/GetMetricSpec")(b"", timeout=60)

        def reconnect(client):
            with dial(client) as channel:
                poll(channel)

        with dial(old_client) as pooled, Traffic(lambda number: poll(pooled), pause_s=0.2):
            authorities.write_bytes(read(old_client.certificate, new_client.certificate))
            Path(renewed.key).replace(served.key)
            Path(renewed.certificate).replace(served.certificate)
            with Traffic(lambda number: reconnect(new_client), pause_s=0.2) as traffic:
                traffic.until(lambda: has_expired(read(old_client.certificate)), "the first certificates to expire")
        with pytest.raises(grpc.RpcError):
            reconnect(old_client)
