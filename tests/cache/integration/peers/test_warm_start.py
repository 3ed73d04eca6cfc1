"""A new agent fetches its peers' hot entries before becoming ready, within a time limit."""

import copy
import json
import signal
from typing import Any

import pytest

from agent.proxy.remote_cache.warmup import BYTES_MAX
from tests.harness.agent import AgentProcess
from tests.harness.proxy.client import RawClient
from tests.harness.proxy.upstream import Upstream, response
from tests.harness.redis.servers import RedisServer
from tests.harness.shared_cache.agents import HOST, SharedCacheMesh, get, with_tiers
from tests.harness.wait import wait_until

TARGETS = [f"/hot/{number}" for number in range(40)]
FRESH = response(b"x" * 500, headers=[("Cache-Control", "public, max-age=600")])


def seeded_by_first(upstream: Upstream, *names: str, **more: Any) -> SharedCacheMesh:
    """With a later agent as its seed, the first could join that one, and joining marks its own cache stale."""
    mesh = SharedCacheMesh(upstream, *names, **more)
    del mesh.seeds[1:]
    return mesh


def readiness(agent: AgentProcess) -> tuple[int, str]:
    status, body = agent.call("/readyz")
    return status, json.loads(body)["reason"]


def ready(agent: AgentProcess) -> None:
    wait_until(lambda: readiness(agent)[0] == 200, "the agent to be ready")


def hits(agent: AgentProcess) -> int:
    """The hot responses that the agent serves locally."""
    return sum((get(agent, target).header("Cache-Status") or "").startswith("pilotfish; hit") for target in TARGETS)


def objects(agent: AgentProcess, method: str, target: str, body: bytes = b"") -> Any:
    host, _, port = agent.addresses["api"][0].rpartition(":")
    with RawClient((host, int(port))) as client:
        lines = [f"{method} /v1/objects/{target} HTTP/1.1", "Host: 127.0.0.1", "Connection: close", f"Content-Length: {len(body)}"]
        return client.send("\r\n".join(lines).encode() + b"\r\n\r\n" + body).reply(method)


def test_warm_start_loads_hot_entries_before_readiness() -> None:
    spaces = {"plain": {"ttl": "10m", "coherence": "ttl"}}
    with Upstream(FRESH) as upstream:
        mesh = seeded_by_first(upstream, "a", "b", "warm", "cold", api={"listen": "127.0.0.1:0"}, objects={"namespaces": spaces})
        try:
            for name in ("a", "b"):
                mesh.start(name)
            mesh.wait_for_all()
            for _ in range(4):
                for target in TARGETS:
                    get(mesh.agents["a"], target)
            objects(mesh.agents["a"], "PUT", "plain/hot", b"value")
            for _ in range(4):
                objects(mesh.agents["a"], "GET", "plain/hot")
            before = len(upstream.requests)
            for name, warm in (("warm", {"timeout": "60s"}), ("cold", {"enabled": False})):
                mesh._peers = {"warm": warm}
                ready(mesh.start(name))
            told = mesh.agents["warm"].get("/cluster/cache")["warm"]
            assert (told["outcome"], told["entries"] >= 41, "a" in told["peers"]) == ("done", True, True)
            assert mesh.agents["warm"].metric("pilotfish_warm_entries") == told["entries"]
            assert objects(mesh.agents["warm"], "GET", "plain/hot").header("Pilotfish-Cache") == "l1"
            assert hits(mesh.agents["warm"]) == len(TARGETS)
            assert len(upstream.requests) == before, "peers had it all"
            assert hits(mesh.agents["cold"]) == 0
        finally:
            mesh.__exit__(None, None, None)


def test_large_responses_are_paginated() -> None:
    with Upstream(response(b"x" * 200_000, headers=[("Cache-Control", "max-age=600")])) as upstream:
        mesh = seeded_by_first(upstream, "a", "warm")
        try:
            mesh.start("a")
            for _ in range(4):
                for target in TARGETS:
                    get(mesh.agents["a"], target)
            mesh._peers = {"warm": {"timeout": "60s"}}
            ready(mesh.start("warm"))
            assert hits(mesh.agents["warm"]) == len(TARGETS)
        finally:
            mesh.__exit__(None, None, None)


def test_responses_leave_warmup_budget_for_objects() -> None:
    spaces = {"plain": {"ttl": "10m", "coherence": "ttl"}}
    with Upstream(response(b"x" * (BYTES_MAX // 30), headers=[("Cache-Control", "max-age=600")])) as upstream:
        mesh = seeded_by_first(upstream, "a", "warm", api={"listen": "127.0.0.1:0"}, objects={"namespaces": spaces})
        try:
            mesh.start("a")
            objects(mesh.agents["a"], "PUT", "plain/hot", b"value")
            for _ in range(4):
                objects(mesh.agents["a"], "GET", "plain/hot")
                for target in TARGETS:
                    get(mesh.agents["a"], target)
            mesh._peers = {"warm": {"timeout": "60s"}}
            ready(mesh.start("warm"))
            warm = mesh.agents["warm"].get("/cluster/cache")["warm"]
            assert warm["outcome"] == "full" and warm["bytes"] <= BYTES_MAX and 1 < warm["entries"] <= 31
            assert objects(mesh.agents["warm"], "GET", "plain/hot").header("Pilotfish-Cache") == "l1"
        finally:
            mesh.__exit__(None, None, None)


@pytest.mark.slow
def test_readiness_reports_warmup_and_times_out() -> None:
    with Upstream(FRESH) as upstream:
        mesh = SharedCacheMesh(upstream, "a", "b")
        try:
            mesh.start("a")
            get(mesh.agents["a"], "/x")
            mesh.agents["a"].signal(signal.SIGSTOP)  # a member that answers nothing
            mesh._peers = {"warm": {"timeout": "9s"}}
            b = mesh.start("b")
            status, why = readiness(b)
            assert (status, why) == (503, "warming up: looking for peers")
            assert get(b, "/x").status == 200, "it answers all the same"
            ready(b)
            assert b.get("/cluster/cache")["warm"]["outcome"] in ("timeout", "alone")
        finally:
            mesh.agents["a"].signal(signal.SIGCONT)
            mesh.__exit__(None, None, None)


CLUSTER = {"bind": "127.0.0.1:0", "plaintext": True, "preset": "local", "peers": {"bind": "127.0.0.1:0"}}


@pytest.mark.parametrize("cluster", [{"cluster": CLUSTER}, {}], ids=["in a cluster", "alone"])
def test_first_restarted_agent_warms_from_redis(cluster: dict[str, Any]) -> None:
    with Upstream(FRESH) as upstream, RedisServer() as redis:
        config: dict[str, Any] = {
            **copy.deepcopy(cluster),
            "services": {"web": {"hosts": [HOST], "endpoints": [upstream.address], "cache": {"enabled": True, "tiers": True}}},
            "tiers": {"l2": {"nodes": [redis.address], "timeout": "2s"}},
        }
        with AgentProcess(config) as last:
            with_tiers(last)
            for _ in range(4):
                for target in TARGETS:
                    get(last, target)
            get(last, "/once")
            wait_until(lambda: last.metric("pilotfish_remote_cache_writes_total", tier="l2", outcome="stored") == 41, "Redis to have it")
        if cluster:
            config["cluster"]["peers"]["warm"] = {"timeout": "60s"}
        with AgentProcess(config) as first:
            ready(first)
            told = wait_until(lambda: first.event("warm"), "the log event")
            assert (told["outcome"], told["things"], told["peers"]) == ("done", len(TARGETS), ["l2"])
            assert first.metric("pilotfish_warm_entries") == len(TARGETS)
            assert hits(first) == len(TARGETS)
        assert len(upstream.requests) == len(TARGETS) + 1


def test_an_agent_that_can_have_no_peers_is_ready_at_once() -> None:
    with Upstream(FRESH) as upstream:
        config: dict[str, Any] = {
            "cluster": {"bind": "127.0.0.1:0", "plaintext": True, "preset": "local", "peers": {"bind": "127.0.0.1:0"}},
            "services": {"web": {"hosts": [HOST], "endpoints": [upstream.address], "cache": {"enabled": True, "tiers": True}}},
        }
        with AgentProcess(config) as agent:
            assert readiness(agent) == (200, "ready")
            wait_until(lambda: agent.get("/cluster/cache")["warm"]["outcome"] == "alone", "it to say so")
