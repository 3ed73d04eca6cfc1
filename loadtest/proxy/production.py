"""What production adds to a sidecar pair, configured alike for the agent, Envoy and HAProxy.

Both sidecars write a JSON access log, and trace 1% of requests. The server's also checks an RS256 token, passes its user on, and
edits request and response headers. The peers' token caches hold every user. HAProxy traces nothing, which favours it.
"""

import json
import re
import time
from contextlib import closing
from http.client import HTTPConnection, HTTPResponse
from pathlib import Path
from typing import Any, Final

import jwt
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from loadtest.harness.processes import get, until
from loadtest.proxy.chain import ENVOY_TYPES, Settings
from loadtest.proxy.proxies import Proxy

USERS: Final = 5000
ISSUER: Final = "https://login.test"
AUDIENCE: Final = "web"
PATH: Final = "/guarded/1k"
"""The upstream fails a request to it that lacks the user or the added header."""
_ENVOY_LOG_FIELDS: Final = {
    "ts": "%START_TIME%",
    "client": "%DOWNSTREAM_REMOTE_ADDRESS_WITHOUT_PORT%",
    "method": "%REQ(:METHOD)%",
    "authority": "%REQ(:AUTHORITY)%",
    "target": "%REQ(:PATH)%",
    "status": "%RESPONSE_CODE%",
    "bytes": "%BYTES_SENT%",
    "ms": "%DURATION%",
    "service": "%UPSTREAM_CLUSTER%",
    "upstream": "%UPSTREAM_HOST%",
    "flag": "%RESPONSE_FLAGS%",
    "request_id": "%REQ(X-REQUEST-ID)%",
}
_HAPROXY_LOG_FIELDS: Final = {
    "ts": "%Ts.%ms",
    "client": "%ci",
    "method": "%HM",
    "authority": "%[capture.req.hdr(0)]",
    "target": "%HU",
    "status": "%ST",
    "bytes": "%B",
    "ms": "%Ta",
    "service": "%b",
    "upstream": "%si:%sp",
    "flag": "%ts",
    "request_id": "%rt",
}


class Users:
    """A signing key, and a file with one token for each user, as `tokens.lua` reads it."""

    def __init__(self, folder: Path, count: int = USERS) -> None:
        key = rsa.generate_private_key(public_exponent=65537, key_size=2048)
        self.public_key = key.public_key()
        self.key_file = folder / "login.pem"
        self.key_file.write_bytes(self.public_key.public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
        claims = {"iss": ISSUER, "aud": AUDIENCE, "exp": int(time.time()) + 3600, "roles": ["player"]}
        signing_key = jwt.PyJWK(jwt.algorithms.RSAAlgorithm.to_jwk(key, as_dict=True), "RS256")
        self.tokens = [jwt.encode({**claims, "sub": f"user-{number}"}, signing_key, "RS256") for number in range(count)]
        self.token_file = folder / "tokens"
        self.token_file.write_text("\n".join(self.tokens), encoding="ascii")

    def auth_plugin(self, service: str) -> dict[str, Any]:
        check = {"algorithms": ["RS256"], "public_key_file": str(self.key_file), "issuer": ISSUER, "audience": AUDIENCE}
        return {"name": "auth", "config": {"services": [service], "jwt": {**check, "claims_to_headers": {"sub": "X-User"}}}}


class Production(Settings):
    def __init__(self, folder: Path, upstream_port: int) -> None:
        self._folder = folder
        self._collector_port = upstream_port
        self._users = Users(folder)
        self.environ = {"LOADTEST_TOKENS": str(self._users.token_file)}

    def configure_agent(self, config: dict[str, Any], role: str) -> None:
        config["log"] = {"access": {"path": str(self._folder / f"agent-{role}.access")}}
        config["tracing"] = {"endpoint": f"http://127.0.0.1:{self._collector_port}", "sample": 0.01}
        if role == "server":
            request = {"set": {"X-Environment": "production"}}
            response = {"set": {"X-Frame-Options": "DENY"}, "remove": ["X-Powered-By"]}
            rules = {"name": "header_rules", "config": {"rules": [{"request": request, "response": response}]}}
            config["plugins"] = [self._users.auth_plugin("application"), rules]

    def configure_envoy(self, config: dict[str, Any], role: str) -> None:
        resources = config["static_resources"]
        manager = resources["listeners"][0]["filter_chains"][0]["filters"][0]["typed_config"]
        log = {
            "@type": f"{ENVOY_TYPES}.access_loggers.file.v3.FileAccessLog",
            "path": str(self._folder / f"envoy-{role}.access"),
            "log_format": {"json_format": _ENVOY_LOG_FIELDS},
        }
        manager["access_log"] = [{"name": "file", "typed_config": log}]
        uri = {"uri": f"http://127.0.0.1:{self._collector_port}/v1/traces", "cluster": "collector", "timeout": "5s"}
        tracer = {"@type": "type.googleapis.com/envoy.config.trace.v3.OpenTelemetryConfig", "http_service": {"http_uri": uri}}
        manager["tracing"] = {"random_sampling": {"value": 1}, "provider": {"name": "otlp", "typed_config": tracer}}
        endpoint = {"address": {"socket_address": {"address": "127.0.0.1", "port_value": self._collector_port}}}
        assignment = {"cluster_name": "collector", "endpoints": [{"lb_endpoints": [{"endpoint": endpoint}]}]}
        resources["clusters"].append({"name": "collector", "load_assignment": assignment})
        if role == "server":
            manager["http_filters"].insert(0, self._envoy_token_filter())
            manager["route_config"].update(
                request_headers_to_add=[_envoy_header("X-Environment", "production")],
                response_headers_to_add=[_envoy_header("X-Frame-Options", "DENY")],
                response_headers_to_remove=["X-Powered-By"],
            )

    def _envoy_token_filter(self) -> dict[str, Any]:
        key = jwt.algorithms.RSAAlgorithm.to_jwk(self._users.public_key, as_dict=True)
        provider = {
            "issuer": ISSUER,
            "audiences": [AUDIENCE],
            "local_jwks": {"inline_string": json.dumps({"keys": [key]})},
            "jwt_cache_config": {"jwt_cache_size": 2 * USERS},
            "forward": True,
            "claim_to_headers": [{"claim_name": "sub", "header_name": "X-User"}],
        }
        check = {
            "@type": f"{ENVOY_TYPES}.filters.http.jwt_authn.v3.JwtAuthentication",
            "providers": {"login": provider},
            "rules": [{"match": {"prefix": "/"}, "requires": {"provider_name": "login"}}],
        }
        return {"name": "envoy.filters.http.jwt_authn", "typed_config": check}

    def haproxy_rules(self, role: str) -> list[str]:
        """It cannot open a log file, so the lines go to its output."""
        rules = ["log stdout format raw local0", f"log-format '{json.dumps(_HAPROXY_LOG_FIELDS)}'", "capture request header Host len 128"]
        if role == "server":
            rules += self._haproxy_token_rules()
            rules += [
                "http-request set-header X-Environment production",
                "http-response set-header X-Frame-Options DENY",
                "http-response del-header X-Powered-By",
            ]
        return rules

    def _haproxy_token_rules(self) -> list[str]:
        """A stick table keeps the expiry of each valid token, so a known one costs a hash and the reading of its user."""
        token, refuse = "var(txn.token)", "http-request deny deny_status 401"
        return [
            f"stick-table type binary len 32 size {2 * USERS} expire 1h store gpt0",
            "http-request set-var(txn.token) http_auth_bearer",
            "http-request set-var(txn.now) date",
            f"http-request track-sc0 {token},sha2",
            "acl is_known sc_get_gpt0(0) gt 0",
            f'acl is_signed {token},jwt_verify("RS256","{self._users.key_file}") -m int 1',
            f"acl has_issuer {token},jwt_payload_query('$.iss') -m str {ISSUER}",
            f"acl has_audience {token},jwt_payload_query('$.aud') -m str {AUDIENCE}",
            f"{refuse} unless is_known || is_signed has_issuer has_audience",
            f"http-request sc-set-gpt0(0) {token},jwt_payload_query('$.exp','int') unless is_known",
            f"{refuse} unless {{ sc_get_gpt0(0),sub(txn.now) -m int gt 0 }}",
            f"http-request set-header X-User %[{token},jwt_payload_query('$.sub')]",
        ]

    def warm_up_requests(self) -> int:
        return USERS

    def verify(self, chain: list[Proxy]) -> None:
        name, port = chain[-1].name, chain[-1].port
        first, second = self._users.tokens[:2]
        admitted = _request(port, first)
        forged = _request(port, first.rpartition(".")[0] + "." + second.rpartition(".")[2])
        seen = (admitted.status, admitted.getheader("X-Frame-Options"), admitted.getheader("X-Powered-By"), forged.status)
        if seen != (200, "DENY", None, 401):
            raise RuntimeError(f"{name} does not apply the settings: {seen}")
        kind = name.partition("-")[0]
        for proxy, role in zip(chain, ("server", "client"), strict=True):
            log = proxy.log if kind == "haproxy" else self._folder / f"{kind}-{role}.access"
            assert proxy.process is not None
            until(lambda: log.read_bytes().count(b"\n") >= USERS, proxy.process, f"{name}'s access log")  # noqa: B023
            if kind != "haproxy":
                until(lambda: _has_exported_spans(proxy), proxy.process, f"{name}'s tracing")  # noqa: B023


def _envoy_header(name: str, value: str) -> dict[str, Any]:
    return {"header": {"key": name, "value": value}, "append_action": "OVERWRITE_IF_EXISTS_OR_ADD"}


def _request(port: int, token: str) -> HTTPResponse:
    with closing(HTTPConnection("127.0.0.1", port, timeout=10)) as connection:
        connection.request("GET", PATH, headers={"Authorization": f"Bearer {token}"})
        return connection.getresponse()


def _has_exported_spans(proxy: Proxy) -> bool:
    if proxy.name == "envoy":
        return re.search(rb"cluster\.collector\.upstream_rq_200: [1-9]", get(proxy.admin_port, "/stats")[2]) is not None
    return re.search(rb'pilotfish_tracing_requests_total\{[^}]*"sent"[^}]*\} [1-9]', get(proxy.admin_port, "/metrics")[2]) is not None
