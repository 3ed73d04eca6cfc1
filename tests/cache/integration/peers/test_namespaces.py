"""Agents that mean different things by one service name share neither its responses nor its endpoints."""

from contextlib import ExitStack

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.cluster.mesh import clustered
from tests.harness.cluster.serf import PORT, loopback_address
from tests.harness.net.certificate_authority import Authority
from tests.harness.proxy.sidecars import DOMAIN, SERVER, identity
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.redis.servers import RedisServer
from tests.harness.shared_cache.agents import HOST, get, with_tiers
from tests.harness.wait import wait_until

FRESH = [("Cache-Control", "max-age=600")]


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def sharing(redis, address, **service):
    web = {"hosts": [HOST], "endpoints": [address], "cache": {"enabled": True, "tiers": True}, **service}
    return {"services": {"web": web}, "tiers": {"l2": {"nodes": [redis.address], "timeout": "2s"}}}


def start(stack, config, namespace=""):
    return stack.enter_context(AgentProcess(config, environ={"POD_NAMESPACE": namespace}))


def check_sharing(first, stranger, twin, bodies):
    """`twin` is configured like `first`, and `stranger` is not."""
    assert get(with_tiers(first), "/page").body.decode() == bodies[0]
    reply = get(with_tiers(twin), "/page")  # waits for the first agent's fill lease, so the page is then in Redis
    assert reply.body.decode() == bodies[0]
    assert "pilotfish-l2; hit" in reply.header("cache-status")
    assert get(with_tiers(stranger), "/page").body.decode() == bodies[1]


def test_namespaces_share_no_responses(stack):
    redis = stack.enter_context(RedisServer())
    upstreams = {name: stack.enter_context(Upstream(response(name, headers=FRESH))) for name in ("staging", "production")}
    agents = [start(stack, sharing(redis, upstreams[name].address), name) for name in ("staging", "production", "staging")]
    check_sharing(*agents, ["staging", "production"])
    agents[0].post("/cache/purge", {"service": "web", "wait": "5s"})
    wait_until(lambda: get(agents[2], "/page") and len(upstreams["staging"].requests) == 2, "the purge to arrive")


def test_routes_with_different_keys_share_no_responses(stack):
    redis = stack.enter_context(RedisServer())
    upstream = stack.enter_context(Upstream(lambda request: response(request.header("x-api-key"), headers=FRESH)))
    configs = [sharing(redis, upstream.address, request_headers={"set": {"X-Api-Key": key}}) for key in ("one", "two", "one")]
    check_sharing(*[start(stack, config) for config in configs], ["one", "two"])


def test_mtls_identities_share_no_responses(stack, tmp_path):
    redis, authority = stack.enter_context(RedisServer()), Authority()
    upstream = stack.enter_context(Upstream(lambda request: response(request.header("x-pilotfish-identity"), headers=FRESH)))
    inbound = {"listen": {"ingress": "127.0.0.1:0"}, "application": {"endpoints": [upstream.address]}}
    server = start(stack, {**inbound, "identity": identity(authority, tmp_path / "server", SERVER)})
    config = sharing(redis, server.addresses["ingress"][0], identity=SERVER)
    callers = ["/ns/shop/sa/billing", "/ns/shop/sa/web", "/ns/shop/sa/billing"]
    agents = [start(stack, {**config, "identity": identity(authority, tmp_path / str(at), path)}) for at, path in enumerate(callers)]
    check_sharing(*agents, [DOMAIN + path for path in callers])


def test_namespaces_share_no_peers_or_endpoints(stack):
    hosts = {name: loopback_address() for name in ("staging", "production")}
    apps = {name: stack.enter_context(Upstream(response(name, headers=FRESH))) for name in hosts}
    services = {
        "web": {"hosts": [HOST], "discovered": True, "cache": {"enabled": True, "tiers": True}},
        "web.staging": {"hosts": ["staging"], "discovered": True},
        "web.production": {"hosts": ["production"], "discovered": True},
    }
    agents = {}
    for name, host in hosts.items():
        peers = {"peers": {"bind": f"{host}:0", "warm": {"enabled": False}}}
        announce = [{"service": "web", "address": apps[name].address}]
        config = clustered(name, host, [f"{hosts['staging']}:{PORT}"], cluster=peers, services=services, announce=announce)
        agents[name] = start(stack, config, name)

    def endpoints(agent):
        return {cluster["name"]: [row["address"] for row in cluster["endpoints"]] for cluster in agent.get("/clusters")}

    for name, agent in agents.items():
        wanted = {"web": [apps[name].address], **{f"web.{other}": [app.address] for other, app in apps.items()}}
        wait_until(lambda agent=agent, wanted=wanted: endpoints(agent) == wanted, f"{name} to know {wanted}")
        wait_until(lambda agent=agent: agent.get("/cluster/cache")["peers"], "the other agent's peer cache")
    for name, agent in agents.items():
        assert [space["members"] for space in agent.get("/cluster/cache")["spaces"].values()] == [[name]]
        assert {get(agent, f"/{number}").body.decode() for number in range(10)} == {name}
