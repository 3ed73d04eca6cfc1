"""`auth` in a sidecar protects the application under any of its names, and from a local front proxy."""

import pytest

from agent.core.pod_environment import CAPACITY_VARIABLE
from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream

KEYS = {"keys": {"ann": "key-of-ann-0123456789", "bo": "key-of-bo-0123456789"}, "identity_header": "X-User"}
ANN, BO = (f"X-Api-Key: {key}" for key in KEYS["keys"].values())
INJECTED = {CAPACITY_VARIABLE: "{}"}


@pytest.fixture
def config():
    with Upstream() as application, Upstream() as other:
        to_front = {"split": [{"service": "front", "weight": 1}]}
        services = {
            "front": {"hosts": ["front"], "endpoints": [application.address]},
            "router": {"hosts": ["router"], "routes": [to_front]},
            "other": {"hosts": ["other"], "endpoints": [other.address]},
        }
        sidecar = {"listen": {"ingress": "127.0.0.1:0"}, "application": {"endpoints": [application.address]}}
        yield {**sidecar, "services": services}, other


def with_auth(config, environ=None, **settings):
    return AgentProcess({**config, "plugins": [{"name": "auth", "config": {"api_keys": KEYS, **settings}}]}, environ=environ)


@pytest.mark.parametrize(("name", "is_protected"), [("web", True), ("front", True), ("other", False), ("ohter", False)])
def test_the_applications_own_name_protects_it(config, name, is_protected):
    rule = {"match": {"services": [name], "paths": ["/admin"]}, "identities": ["ann"]}
    exempt = {"services": [name], "paths": ["/healthz"]}
    with with_auth(config[0], services=[name], rules=[rule], exempt=[exempt]) as agent:
        port = int(agent.addresses["ingress"][0].rpartition(":")[2])
        with RawClient(("127.0.0.1", port)) as client:
            refused = [client.get("/").status, client.get("/admin", "test", BO).status]
            assert refused == ([401, 403] if is_protected else [200, 200])
            assert client.get("/healthz").status == client.get("/admin", "test", ANN).status == 200


def test_in_a_pod_only_the_applications_own_calls_pass_unchecked(config):
    settings, other = config
    rule = {"match": {"paths": ["/admin"]}, "identities": ["ann"]}
    with with_auth(settings, INJECTED, rules=[rule], strip_credentials=True) as agent, RawClient(agent.egress) as client:
        client.get("/", "other", "X-Api-Key: for-the-provider", "X-User: bo")
        client.get("/", "other", BO, "X-User: ann")
        received = [(seen.header("x-api-key"), seen.header("x-user")) for seen in other.requests]
        assert received == [("for-the-provider", "bo"), (None, "bo")]
        assert client.get("/", "front").status == client.get("/", "router").status == 401
        assert client.get("/admin", "other").status == 401
        assert client.get("/", "other", "X-Forwarded-For: 192.0.2.1").status == 401
        client.send(b"GET / HTTP/1.0\r\nHost: other\r\n\r\n")  # as nginx sends it
        assert client.reply("GET").status == 401
        assert "need no credentials" in " ".join(agent.event("configuration warning")["warnings"])


def test_outside_a_pod_only_calls_to_undeclared_hosts_pass_unchecked(config):
    settings, other = config
    with Upstream() as undeclared, with_auth({**settings, "egress": {"unmatched": "pass"}}) as agent:
        with RawClient(agent.egress) as client:
            refusal = client.get("/", "other", "X-User: ann")
            assert refusal.status == 401 and b"services: [application]" in refusal.body
            assert client.get("/", "other", BO, "X-User: ann").status == 200
            assert client.get("/", undeclared.address, "X-User: ann").status == 200
        assert [seen.header("x-user") for seen in (*other.requests, *undeclared.requests)] == ["bo", "ann"]
        assert "calls to front, other, router need credentials" in " ".join(agent.event("configuration warning")["warnings"])


def test_headers_from_the_configuration_survive(config):
    settings, other = config
    guest = {"name": "header_rules", "config": {"rules": [{"request": {"set": {"X-User": "guest"}}}]}}
    auth = {"name": "auth", "config": {"api_keys": KEYS, "services": ["other"], "exempt": [{"paths": ["/open"]}]}}
    with AgentProcess({**settings, "plugins": [guest, auth]}) as agent, RawClient(agent.egress) as client:
        client.get("/open", "other", "X-User: ann", "X_User: ann")
        client.get("/", "other", BO)
    assert [(seen.header("x-user"), seen.header("x_user")) for seen in other.requests] == [("guest", None), ("bo", None)]


def test_preflights_pass_except_under_a_rule(config):
    preflight = ("Origin: https://app.example", "Access-Control-Request-Method: POST")
    rule = {"match": {"paths": ["/admin"]}, "identities": ["ann"]}
    with with_auth(config[0], services=["other"], rules=[rule], allow_preflights=True) as agent, RawClient(agent.egress) as client:
        assert client.get("/", "other", *preflight, "X-User: ann", method="OPTIONS").status == 200
        assert client.get("/admin", "other", *preflight, method="OPTIONS").status == 401
        assert client.get("/", "other", method="OPTIONS").status == 401
        assert client.get("/", "other", *preflight).status == 401
    assert [seen.header("x-user") for seen in config[1].requests] == [None]


@pytest.mark.parametrize("is_trusted", [True, False])
def test_a_client_cannot_speak_as_the_servers_proxy(is_trusted):
    sent = ("SCRIPT_NAME: /static", "path_info: /admin", "X-Forwarded-Ssl: on", "X_Forwarded_Scheme: https", "X_Team: red")
    with Upstream() as application:
        routes = [{"match": {"prefix": "/shop"}, "request_headers": {"set": {"SCRIPT_NAME": "/shop"}}}]
        sidecar = {"listen": {"ingress": "127.0.0.1:0"}, "application": {"endpoints": [application.address], "routes": routes}}
        services = {"front": {"hosts": ["front"], "endpoints": [application.address]}}
        with AgentProcess({**sidecar, "services": services, "headers": {"trust_forwarded": is_trusted}}) as agent:
            port = int(agent.addresses["ingress"][0].rpartition(":")[2])
            with RawClient(("127.0.0.1", port)) as inbound, RawClient(agent.egress) as local:
                inbound.get("/", "test", *sent)
                local.get("/", "front", *sent)
                inbound.get("/shop", "test", *sent)
    assert [seen.header("script_name") for seen in application.requests] == [None, None, "/shop"]
    for seen in application.requests:
        assert (seen.header("path_info"), seen.header("x_team")) == (None, "red")
        assert (seen.header("x-forwarded-ssl"), seen.header("x_forwarded_scheme")) == (("on", "https") if is_trusted else (None, None))
