"""The coordinator API over TLS: certificate roles, rejection and renewal."""

import socket
import ssl
from pathlib import Path

import pytest

from agent.fleet.coordinator import tls
from agent.fleet.coordinator.config import CoordinatorTls
from agent.runtime.tls.mutual import TlsFiles
from tests.harness.coordinator.api import Replicas
from tests.harness.coordinator.processes import ask
from tests.harness.net.certificate_authority import Authority
from tests.harness.wait import wait_until

ROLES = {"/people": "viewer", "/people/ada": "admin", "/agents": "agent"}


def client(files: TlsFiles | None, authorities: str) -> ssl.SSLContext:
    context = ssl.create_default_context(cafile=authorities)
    context.check_hostname = False
    if files is not None:
        context.load_cert_chain(files.certificate, files.key)
    return context


def test_certificates_have_roles_and_wrong_ones_are_refused(tmp_path: Path) -> None:
    authority = Authority()
    own = authority.write(tmp_path / "own", "spiffe://mesh/coordinator")
    config = CoordinatorTls(
        certificate=own.certificate,
        key=own.key,
        authorities=own.authorities,
        trust_domain="mesh",
        roles=ROLES,  # type: ignore[arg-type]
    )

    def told(name: str, *uris: str, by: Authority = authority, age_h: float = 0.0, path: str = "/v1/status") -> int:
        files = by.write(tmp_path / name, *uris, age_h=age_h)
        return ask(replicas.address(), "GET", path, None, client(files, own.authorities))[0]

    with Replicas("a", "b", tls=config) as replicas:
        nobody = client(None, own.authorities)
        assert ask(replicas.address(), "GET", "/v1/status", None, nobody)[0] == 401
        assert ask(replicas.address(), "GET", "/v1/status", None, nobody, Authorization="Bearer viewer-1")[0] == 200
        assert told("bob", "spiffe://mesh/people/bob") == 200
        assert told("agent", "spiffe://mesh/agents/web-1") == 403
        assert told("stranger", "spiffe://mesh/elsewhere") == 403
        assert told("foreign", "spiffe://other/people/ada") == 401
        assert told("nameless") == 401
        for name, by, age_h in (("expired", authority, 2.0), ("unborn", authority, -2.0), ("others", Authority("another"), 0.0)):
            with pytest.raises((ssl.SSLError, ConnectionError)):
                told(name, "spiffe://mesh/people/ada", by=by, age_h=age_h)
        # Through another replica, which vouches for the certificate.
        ada = client(authority.write(tmp_path / "ada", "spiffe://mesh/people/ada"), own.authorities)
        assert ask(replicas.address(replicas.other()), "POST", "/v1/leader/resign", {}, ada)[0] == 202
        record = ask(replicas.address(), "GET", "/v1/audit", None, ada)[1]["records"][-1]
        assert record["actor"] == "spiffe://mesh/people/ada"


def test_a_renewed_certificate_is_shown_without_a_restart(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tls.ApiTls, "watch_interval_s", 0.02)
    authority = Authority()
    own = authority.write(tmp_path / "own", "spiffe://mesh/coordinator")
    with Replicas(tls=CoordinatorTls(certificate=own.certificate, key=own.key)) as replicas:
        host, _, port = replicas.address().rpartition(":")

        def shown() -> bytes | None:
            with socket.create_connection((host, int(port)), 5) as plain, client(None, own.authorities).wrap_socket(plain) as stream:
                return stream.getpeercert(True)

        before = shown()
        authority.write(tmp_path / "own", "spiffe://mesh/coordinator")
        wait_until(lambda: shown() != before, "the new certificate")
