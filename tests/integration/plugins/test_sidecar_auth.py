"""`auth` in a sidecar protects the application under any of its names, and from a local front proxy."""

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream

KEYS = {"keys": {"ann": "key-of-ann-0123456789", "bo": "key-of-bo-0123456789"}, "identity_header": "X-User"}
ANN, BO = (f"X-Api-Key: {key}" for key in KEYS["keys"].values())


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


def with_auth(config, **settings):
    return AgentProcess({**config, "plugins": [{"name": "auth", "config": {"api_keys": KEYS, **settings}}]})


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


def test_only_the_applications_own_calls_pass_unchecked(config):
    settings, other = config
    rule = {"match": {"paths": ["/admin"]}, "identities": ["ann"]}
    with with_auth(settings, rules=[rule], strip_credentials=True) as agent, RawClient(agent.egress) as client:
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
