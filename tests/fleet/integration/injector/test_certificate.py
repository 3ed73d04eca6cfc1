"""The chart job's command creates and renews the injector's certificate, against a fake API server."""

import base64
import datetime
import ssl
from pathlib import Path
from typing import Any

import jsonpatch  # type: ignore[import-untyped]
import pytest
from aiohttp import web

from agent.fleet.injector.renewal import IssuedCertificates, is_good, issue, renew
from agent.fleet.kubernetes.client import Kubernetes, KubernetesError
from tests.harness.command import pilotfish
from tests.harness.state.sidecar import LoopThread

NAMES = ["pilotfish-injector.pilotfish.svc"]
NOW = datetime.datetime.now(datetime.UTC)


class ApiServer(LoopThread):
    """Secrets of one namespace and one webhook configuration, with resource versions as Kubernetes has them."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder = folder
        (folder / "token").write_text("secret\n")
        self.secrets: dict[str, Any] = {}
        self.webhook: dict[str, Any] = {
            "metadata": {"name": "pilotfish-injector", "resourceVersion": "7"},
            "webhooks": [{"name": "a", "clientConfig": {"service": {}}}, {"name": "b", "clientConfig": {"service": {}}}],
        }
        self.calls: list[str] = []
        self.run(self._start())

    async def _start(self) -> None:
        app = web.Application(middlewares=[self._guard])
        app.router.add_route("*", "/api/v1/namespaces/pilotfish/secrets{name:.*}", self._secret)
        path = "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations/pilotfish-injector"
        app.router.add_get(path, self._shown)
        app.router.add_patch(path, self._patched)
        self._runner = web.AppRunner(app)
        await self._runner.setup()
        own = issue(["localhost"], NOW)
        for name, text in (("ca.crt", own.authority), ("api.crt", own.certificate), ("api.key", own.key)):
            (self.folder / name).write_bytes(text)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(self.folder / "api.crt", self.folder / "api.key")
        await web.TCPSite(self._runner, "127.0.0.1", 0, ssl_context=context).start()
        self.url = f"https://localhost:{self._runner.addresses[0][1]}"

    @web.middleware
    async def _guard(self, request: web.Request, handler: Any) -> web.StreamResponse:
        self.calls.append(request.method)
        if request.headers.get("Authorization") != "Bearer secret":
            return web.json_response({"message": "Unauthorized"}, status=401)
        answer: web.StreamResponse = await handler(request)
        return answer

    async def _secret(self, request: web.Request) -> web.Response:
        if request.method == "GET":
            found = self.secrets.get(request.match_info["name"][1:])
            return web.json_response(found or {"message": "not found"}, status=200 if found else 404)
        document = await request.json()
        before = self.secrets.get(document["metadata"]["name"], {"metadata": {}})["metadata"].get("resourceVersion")
        if document["metadata"].get("resourceVersion") != before:
            return web.json_response({"message": "the object has been modified"}, status=409)
        document["metadata"]["resourceVersion"] = str(int(before or 0) + 1)
        self.secrets[document["metadata"]["name"]] = document
        return web.json_response(document, status=201)

    async def _shown(self, request: web.Request) -> web.Response:
        return web.json_response(self.webhook)

    async def _patched(self, request: web.Request) -> web.Response:
        assert request.content_type == "application/json-patch+json"
        self.webhook = jsonpatch.apply_patch(self.webhook, await request.json())
        return web.json_response(self.webhook)

    def renew(self, now: datetime.datetime) -> str:
        async def work() -> str:
            cluster = Kubernetes(self.url, str(self.folder / "token"), str(self.folder / "ca.crt"))
            try:
                return await renew(cluster, "pilotfish", "tls", "pilotfish-injector", NAMES, now)
            finally:
                await cluster.close()

        return str(self.run(work()))

    def certificate(self) -> IssuedCertificates:
        data = {key: base64.b64decode(value) for key, value in self.secrets["tls"]["data"].items()}
        return IssuedCertificates(data["tls.crt"], data["tls.key"], data["ca.crt"])

    def believed(self) -> bytes:
        bundles = {one["clientConfig"]["caBundle"] for one in self.webhook["webhooks"]}
        assert len(bundles) == 1
        return base64.b64decode(bundles.pop())

    def __enter__(self) -> ApiServer:
        return self

    def __exit__(self, *error: object) -> None:
        self.run(self._runner.cleanup())
        self.end()


def test_a_certificate_is_made_kept_and_renewed_before_its_end(tmp_path: Path) -> None:
    with ApiServer(tmp_path) as server:
        assert server.renew(NOW - datetime.timedelta(days=61)) == "issued a new certificate"
        first = server.certificate()
        assert server.believed() == first.authority
        shaken_hands(first, server.believed(), tmp_path)

        assert server.renew(NOW - datetime.timedelta(days=2)) == "the certificate is good"
        assert server.certificate() == first
        server.webhook["webhooks"][1]["clientConfig"].pop("caBundle")  # as a forced chart upgrade would
        assert server.renew(NOW - datetime.timedelta(days=2)) == "restored the CA bundle"

        assert server.renew(NOW) == "issued a new certificate"
        second = server.certificate()
        assert second.certificate != first.certificate
        for one in (first, second):  # injectors go on with the old one until they have read the new one
            shaken_hands(one, server.believed(), tmp_path)
        for days in (61, 122, 183):
            server.renew(NOW + datetime.timedelta(days=days))
        assert server.believed().count(b"BEGIN") == 3


def test_certificate_without_its_ca_is_reissued(tmp_path: Path) -> None:
    """Other issuers may leave a Secret without a CA, so the API server would trust no certificate."""
    with ApiServer(tmp_path) as server:
        server.renew(NOW)
        server.secrets["tls"]["data"]["ca.crt"] = ""
        for one in server.webhook["webhooks"]:
            del one["clientConfig"]["caBundle"]
        assert server.renew(NOW) == "issued a new certificate"
        shaken_hands(server.certificate(), server.believed(), tmp_path)


def shaken_hands(made: IssuedCertificates, authorities: bytes, folder: Path) -> None:
    """Perform a TLS handshake with this certificate, verifying the service name against these CAs."""
    (folder / "crt").write_bytes(made.certificate)
    (folder / "key").write_bytes(made.key)
    ours = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    ours.load_cert_chain(folder / "crt", folder / "key")
    theirs = ssl.create_default_context(cadata=authorities.decode())
    theirs.verify_flags |= ssl.VERIFY_X509_STRICT
    wires = ssl.MemoryBIO(), ssl.MemoryBIO()
    server = ours.wrap_bio(*wires, server_side=True)
    client = theirs.wrap_bio(*reversed(wires), server_hostname=NAMES[0])
    for side in (client, server, client, server):
        try:
            side.do_handshake()
        except ssl.SSLWantReadError:
            continue
    assert client.version() == "TLSv1.3"


def test_api_server_errors_are_reported(tmp_path: Path) -> None:
    with ApiServer(tmp_path) as server:
        (tmp_path / "token").write_text("wrong")
        with pytest.raises(KubernetesError, match=r"GET /api/v1/namespaces/pilotfish/secrets/tls: 401 Unauthorized"):
            server.renew(NOW)
        (tmp_path / "token").unlink()
        with pytest.raises(KubernetesError, match=r"No such file or directory: .*token"):
            server.renew(NOW)


def test_invalid_certificates() -> None:
    made = issue(NAMES, NOW)
    assert is_good(made.certificate, NAMES, NOW)
    assert not is_good(made.certificate, [*NAMES, "other"], NOW)
    assert not is_good(made.certificate, NAMES, NOW - datetime.timedelta(days=1))
    assert not is_good(b"", NAMES, NOW)
    assert not is_good(b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n", NAMES, NOW)


def test_running_outside_a_cluster_is_reported() -> None:
    done = pilotfish("certificate", environ={})
    assert done.returncode == 2
    assert "not in a cluster" in done.stderr
