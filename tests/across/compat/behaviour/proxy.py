"""The scenario that sends the same requests through an example configuration to each of its services."""

import base64
import hmac
import http.client
import json
import re
import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from typing import NamedTuple

from tests.across.compat.behaviour.proxy_examples import HTTP_LISTENERS, Config, on_loopback
from tests.across.compat.builds import Agent, Build
from tests.harness.proxy.upstream import Received, Upstream, response

VARYING_HEADERS = {"date", "age", "x-request-id", "traceparent", "server-timing", "content-length", "x-pilotfish-timeout-ms"}
"""Only the presence of these is compared."""


class Probe(NamedTuple):
    method: str
    path: str
    headers: dict[str, str]
    body: str | None = None


def probes(config: Config) -> dict[str, Probe]:
    user = _bearer(config, sub="bo", roles=["member"])
    admin = _bearer(config, sub="cy", roles=["admin"])
    completion = json.dumps({"model": "llama-70b", "messages": [{"role": "user", "content": "Hello"}]})
    return {
        "anonymous": Probe("GET", "/page?a=1", {}),
        "anonymous again": Probe("GET", "/page?a=1", {}),
        "claimed user": Probe("GET", "/orders", {"X-User": "ann", "X_User": "ann"}),
        "forwarded": Probe("GET", "/profile", {"X-Forwarded-For": "192.0.2.1", "X-Forwarded-Proto": "https"}),
        "user": Probe("GET", "/page?a=1", {**user, "Cookie": "session=1", "X_Custom": "1"}),
        "user at admin": Probe("GET", "/admin/users", user),
        "admin": Probe("GET", "/admin/users", admin),
        "health": Probe("GET", "/healthz", {}),
        "canary": Probe("GET", "/new", {**user, "X-Canary": "1"}),
        "preflight": Probe("OPTIONS", "/orders", {"Origin": "https://app.example.com", "Access-Control-Request-Method": "POST"}),
        "server error": Probe("GET", "/reports/fail", user),
        "completion": Probe("POST", "/v1/chat/completions", {**user, "Content-Type": "application/json"}, completion),
    }


def _bearer(config: Config, **claims: object) -> dict[str, str]:
    """Return a token that the example's `auth` accepts. Without that plugin, it is an application's own credential."""
    options = [plugin.get("config", {}) for plugin in config.get("plugins", [])]
    jwt = next((one["jwt"] for one in options if "jwt" in one), {})
    tomorrow = (int(time.time()) // 86_400 + 2) * 86_400
    claims |= {"aud": jwt.get("audience", []), "exp": tomorrow}
    signed = b".".join(_base64(json.dumps(part).encode()) for part in ({"alg": "HS256", "typ": "JWT"}, claims))
    signature = hmac.digest(jwt.get("secret", "").encode(), signed, "sha256")
    return {"Authorization": f"Bearer {signed.decode()}.{_base64(signature).decode()}"}


def _base64(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")


def send_probes(config: Config, build: Build) -> dict[str, str]:
    with ExitStack() as stack:

        def start_upstream(service: str) -> str:
            return stack.enter_context(Upstream(lambda request: _echo(service, request))).address

        agent = Agent(build, on_loopback(config, start_upstream))
        try:
            stack.enter_context(agent)
        except AssertionError:
            return {"start": "refused"}
        observations = {"start": "ready"}
        for listener, host in _destinations(config):
            for name, probe in probes(config).items():
                seen = _send(agent.addresses[listener][0], host, name, probe)
                observations |= {f"{listener} {host}: {name}: {aspect}": text for aspect, text in seen.items()}
        return observations


def _destinations(config: Config) -> Iterator[tuple[str, str]]:
    """Yield listeners and hosts. Every host belongs to a service, so that no request leaves this machine."""
    egress, ingress = HTTP_LISTENERS
    for service in config["services"].values():
        for host in service.get("hosts", [])[:1]:
            yield egress, host.replace("*", "any")
    if ingress in config.get("listen", {}):
        yield ingress, "application"


def _echo(service: str, request: Received) -> bytes:
    """Describe the request in the response. A cached response therefore describes the request that filled the cache."""
    seen = {"request": f"{service} {request.method} {request.target} {request.body.decode()}", "headers": request.headers()}
    status = 500 if request.target.endswith("/fail") else 200
    return response(json.dumps({"seen": seen}), status, [("Content-Type", "application/json"), ("X-Powered-By", "test")])


def _send(address: str, host: str, name: str, probe: Probe) -> dict[str, str]:
    connection = http.client.HTTPConnection(address, timeout=30)
    try:
        # The name travels as the user agent, because the cache would treat a custom header as a credential.
        connection.request(probe.method, probe.path, probe.body, {"Host": host, "User-Agent": name, **probe.headers})
        answer = connection.getresponse()
        body = answer.read()
    finally:
        connection.close()
    observations = {"status": str(answer.status), **_headers("response", answer.getheaders())}
    if body.startswith(b'{"seen"'):
        seen = json.loads(body)["seen"]
        observations |= {"upstream request": seen["request"], **_headers("upstream", seen["headers"])}
    return observations


def _headers(side: str, headers: Iterable[tuple[str, str]]) -> dict[str, str]:
    values: dict[str, list[str]] = {}
    for name, value in headers:
        stable = "present" if name.lower() in VARYING_HEADERS else re.sub(r"(?<=127\.0\.0\.1:)\d+|(?<=ttl=)\d+", "N", value)
        values.setdefault(name.lower(), []).append(stable)
    return {f"{side} header {name}": ", ".join(texts) for name, texts in values.items()}
