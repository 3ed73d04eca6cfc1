"""Inheritance of settings, and default policies that never refuse what the upstream would serve."""

import json
import socket
import threading
from contextlib import ExitStack

import pytest

from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Close, Upstream, response
from tests.harness.wait import wait_until


def application(request):
    if request.target.startswith("/status/"):
        return response("failed", int(request.target[8:]))
    if request.target == "/malformed":
        return [b"not HTTP\r\n\r\n", Close]
    if request.target == "/silent":
        return None
    return response(request.header("x-tenant") or "", headers=[("Cache-Control", "max-age=600")])


@pytest.fixture(scope="module")
def upstream():
    with Upstream(application) as server:
        yield server


@pytest.fixture(scope="module")
def agent(upstream):
    plain = {"endpoints": [upstream.address]}
    tenants = {**plain, "cache": {"enabled": True, "key_headers": ["X-Tenant"]}, "timeouts": {"request": "5m", "first_byte": "4m"}}
    split = [{"split": [{"service": "tenants", "weight": 1}]}]
    services = {
        "plain": plain,
        "tenants": tenants,
        "route": {**tenants, "routes": [{"name": "all", "cache": {"ttl_default": "10s"}, "timeouts": {"first_byte": 0}}]},
        "split": {"routes": split},
        "keyed-split": {"routes": split, "cache": {"key_headers": ["X-Language"]}},
        "by-route": {**plain, "cache": {"enabled": True}, "routes": [{"match": {"path": "/data"}, "cache": {"key_headers": ["X-Tenant"]}}]},
        "route-split": {"routes": [{"split": [{"service": "by-route", "weight": 1}]}]},
        "guarded": {**plain, "breaker": {"requests_min": 5}, "routes": [{"match": {"prefix": "/status"}, "breaker": {"open_for": "1h"}}]},
    }
    config = {
        "services": {name: {"hosts": [name], **service} for name, service in services.items()},
        "egress": {"unmatched": "pass"},
        "listen": {"ingress": "127.0.0.1:0"},
        "application": plain,
        "why": {"header": True},
    }
    with AgentProcess(config) as process:
        yield process


def ingress(agent):
    host, _, port = agent.addresses["ingress"][0].rpartition(":")
    return host, int(port)


def settings(client, host):
    rows = json.loads(client.get("/", host, "X-Pilotfish-Why: 1").body)["settings"]
    return {path: (row["value"], row["source"]) for path, row in rows.items()}


@pytest.mark.parametrize("host", ["route", "split", "keyed-split", "route-split"])
def test_tenants_are_cached_separately(agent, upstream, host):
    before = len(upstream.requests)
    with RawClient(agent.egress) as client:
        assert [client.get("/data", host, f"X-Tenant: {tenant}").body for tenant in "abab"] == [b"a", b"b", b"a", b"b"]
    assert len(upstream.requests) == before + 2


def test_why_names_the_source_of_each_value(agent):
    with RawClient(agent.egress) as client:
        found = settings(client, "route")
        assert found["timeouts.request"] == (300, "service route")
        assert found["timeouts.first_byte"] == (0, "route all")
        assert found["retries.attempts"] == (2, "default")
        assert settings(client, "split")["timeouts.request"] == (300, "service tenants")


def test_no_deadline_by_default(agent, upstream):
    with RawClient(agent.egress) as client:
        for host in ("plain", upstream.address):
            found = settings(client, host)
            assert {found[f"timeouts.{name}"] for name in ("first_byte", "idle", "attempt", "request")} == {(0, "default")}


@pytest.mark.parametrize("way", ["service", "passthrough", "ingress"])
@pytest.mark.parametrize(("path", "status"), [("/status/500", 500), ("/status/504", 504), ("/malformed", 502)])
def test_a_failing_route_does_not_block_others(agent, upstream, way, path, status):
    host = upstream.address if way == "passthrough" else "plain"
    with RawClient(ingress(agent) if way == "ingress" else agent.egress) as client:
        assert {client.get(path, host).status for _ in range(21)} == {status}
        assert client.get("/", host).status == 200
    assert agent.event("ejected") is None


def test_a_route_breaker_opens_alone(agent):
    with RawClient(agent.egress) as client:
        assert [client.get("/status/500", "guarded").status for _ in range(8)] == [500] * 5 + [503] * 3
        assert client.get("/", "guarded").status == 200


def test_a_restarted_upstream_is_used_again(agent):
    with socket.socket() as reserved, RawClient(agent.egress) as client:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        assert {client.get("/", f"127.0.0.1:{port}").status for _ in range(21)} == {503}
        with Upstream(response(), port):
            wait_until(lambda: client.get("/", f"127.0.0.1:{port}").status == 200, "the upstream to be used")


def test_passthrough_and_ingress_policy(upstream):
    config = {
        "egress": {"unmatched": "pass", "passthrough": {"timeouts": {"first_byte": "50ms"}}},
        "listen": {"ingress": "127.0.0.1:0"},
        "application": {"endpoints": [upstream.address]},
    }
    environ = {"PILOTFISH_INGRESS_POLICY": "timeouts.request=50ms", "PILOTFISH_PASSTHROUGH_POLICY": "timeouts.idle=1h"}
    with AgentProcess(config, environ=environ) as agent:
        for listener in (agent.egress, ingress(agent)):
            with RawClient(listener) as client:
                assert client.get("/silent", upstream.address).status == 504


def test_requests_over_the_limit_wait_for_a_slot():
    release = threading.Event()
    with ExitStack() as stack:
        upstream = stack.enter_context(Upstream(lambda request: [lambda: release.wait(60), response(request.body)]))
        web = {"hosts": ["*"], "endpoints": [upstream.address], "concurrency": {"limit_min": 1, "limit_max": 1, "queue_timeout": "5m"}}
        agent = stack.enter_context(AgentProcess({"services": {"web": web}, "why": {"header": True}}))
        probe, *clients = [stack.enter_context(RawClient(agent.egress)) for _ in range(5)]
        for number, client in enumerate(clients):
            client.send(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\n%d" % number)
        wait_until(lambda: upstream.requests, "the first request")

        def three_are_queued():
            steps = json.loads(probe.get("/", "x", "X-Priority: 9", "X-Pilotfish-Why: 1").body)["steps"]
            return any(step.get("queued") == 3 for step in steps)

        wait_until(three_are_queued, "the others to queue")
        assert len(upstream.requests) == 1
        release.set()
        assert [client.reply("POST").body for client in clients] == [b"0", b"1", b"2", b"3"]
