"""A client without credentials gets none of a private page, and a page on another origin can read the agent's refusals."""

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response

KEYS = {"keys": {"ann": "key-of-ann-0123456789", "bo": "key-of-bo-0123456789"}}
ANN, BO = (f"X-Api-Key: {key}" for key in KEYS["keys"].values())
PAGE = "https://app.example"
ORIGIN = f"Origin: {PAGE}"
PREFLIGHT = (ORIGIN, "Access-Control-Request-Method: POST")
ALLOW = "Access-Control-Allow-Origin"


def private_page(request):
    headers = [(ALLOW, PAGE), ("X-Total", "secret")]
    if request.target == "/stream":
        return response("6\r\nsecret\r\n", headers=[*headers, ("Transfer-Encoding", "chunked")], length=False)
    return response("secret", headers=headers)


@pytest.fixture(scope="module")
def agent():
    with Upstream(private_page) as web:
        limited = {"endpoints": [web.address], "rate_limits": [{"requests": 1, "per": "1h", "burst": 1}]}
        services = {
            "web": {"endpoints": [web.address], "routes": [{"match": {"prefix": "/fixed"}, "respond": {"status": 200, "body": "secret"}}]},
            "by-route": {**limited, "response_headers": {"set": {ALLOW: PAGE, "Cache-Control": "max-age=60"}}},
            "by-plugin": limited,
            "by-application": limited,
        }
        auth = {
            "api_keys": KEYS,
            "allow_preflights": True,
            "exempt": [{"paths": ["/admin"], "methods": ["OPTIONS"]}],
            "rules": [{"match": {"paths": ["/teams"], "methods": ["DELETE"]}, "identities": ["ann"]}],
        }
        rule = {"match": {"services": ["by-plugin"]}, "response": {"set": {ALLOW: "{header:Origin}"}}}
        plugins = [{"name": "auth", "config": auth}, {"name": "header_rules", "config": {"rules": [rule]}}]
        services = {name: {"hosts": [name], **service} for name, service in services.items()}
        with AgentProcess({"services": services, "plugins": plugins}) as running:
            yield running


@pytest.mark.parametrize("path", ["/", "/stream", "/admin", "/fixed"])
def test_a_preflight_gets_only_its_cors_headers(agent, path):
    with RawClient(agent.egress) as client:
        for _ in range(2):
            reply = client.get(path, "web", *PREFLIGHT, method="OPTIONS")
            assert (reply.status, reply.body, reply.header("x-total")) == (200, b"", None)
            assert reply.header(ALLOW.lower()) == (None if path == "/fixed" else PAGE)
        assert client.get(path, "web", *PREFLIGHT, "Connection: upgrade", "Upgrade: websocket", method="OPTIONS").status == 401


@pytest.mark.parametrize("path", ["/", "/admin", "/fixed"])
def test_options_with_credentials_gets_the_whole_response(agent, path):
    with RawClient(agent.egress) as client:
        assert client.get(path, "web", ANN, method="OPTIONS").body == b"secret"


@pytest.mark.parametrize(("service", "allowed"), [("by-route", PAGE), ("by-plugin", PAGE), ("by-application", "*")])
def test_a_page_can_read_refusals(agent, service, allowed):
    with RawClient(agent.egress) as client:
        assert client.get("/", service, ANN).status == 200
        for credentials, status in (((), 401), ((ANN,), 429)):
            reply = client.get("/", service, ORIGIN, *credentials)
            assert (reply.status, reply.header(ALLOW.lower()), reply.header("cache-control")) == (status, allowed, "no-store")
        assert client.get("/", service).header(ALLOW.lower()) is None
