"""`pilotfish.distributed`, with a private agent and with a sidecar."""

import ast
import asyncio
import os
import re
import socket
import subprocess
import sys

import httpx
import psutil
import pytest

from pilotfish import AgentUnreachable, Sidecar, SidecarError, address
from pilotfish.admin import Admin
from pilotfish.distributed import DistributedSystemsManager, Request, RequestType, fleet
from pilotfish.distributed.overview import percent
from tests.harness.agent import ROOT, AgentProcess
from tests.harness.proxy.upstream import Upstream
from tests.harness.wait import wait_until

EXAMPLES = (ROOT / "tests/vectors/distributed_examples.txt").read_text()
"""Application code that must keep running unchanged."""


@pytest.fixture(autouse=True)
def closed_port(monkeypatch, tmp_path):
    """Points the default addresses at a port where nothing listens."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        closed = f"127.0.0.1:{reserved.getsockname()[1]}"
        for kind in ("API", "ADMIN"):
            monkeypatch.delenv(f"PILOTFISH_{kind}", raising=False)
            monkeypatch.setattr(address, f"{kind}_DEFAULT", closed)
            monkeypatch.setattr(address, f"{kind}_SOCKET", str(tmp_path / "absent"))
        monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "home"))
        monkeypatch.delenv(fleet.COORDINATOR_VARIABLE, raising=False)
        monkeypatch.setattr(fleet, "COORDINATOR_DEFAULT", closed)
        yield closed


@pytest.fixture
def agent(tmp_path, monkeypatch):
    """A sidecar at the default addresses. Its upstream responds with the status in the path."""
    with Upstream(lambda request: b"HTTP/1.1 %b X\r\nContent-Length: 0\r\n\r\n" % request.target[1:].encode()) as upstream:
        services = {"web": {"hosts": ["*"], "endpoints": [f"127.0.0.1:{upstream.port}"]}}
        config = {"api": {"listen": "127.0.0.1:0"}, "objects": {}, "documents": {"data": str(tmp_path)}, "services": services}
        with AgentProcess(config) as process:
            monkeypatch.setattr(address, "API_DEFAULT", process.addresses["api"][0])
            monkeypatch.setattr(address, "ADMIN_DEFAULT", process.addresses["admin"])
            yield process


def run_examples():
    names = {"user_data": {"class": "ranger"}}
    asyncio.run(eval(compile(EXAMPLES, "examples", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names))
    assert (names["value"], names["cache_layer"]) == ({"class": "ranger"}, "l1")
    personas = names["manager"].ai_consensus_manager
    assert [(memory.id, memory.importance) for memory in asyncio.run(personas.get_ai_memories("persona_123"))] == [("interaction_456", 0.8)]
    emotions = asyncio.run(personas.get_emotional_state("persona_123"))
    assert emotions == pytest.approx({"excitement": 0.7, "curiosity": 0.9, "engagement": 0.8})
    return names


def test_examples_run_on_a_private_agent(caplog):
    names = run_examples()
    with names["manager"] as manager:
        assert (manager.is_private, manager.region, names["routing_decision"].service) == (True, "us-east-1", "production-cluster")
        metrics = names["overview"]["system_metrics"]
        assert metrics["global_latency_p99"] > 0 and metrics["system_availability"] == 100
        unused = {"consensus.cluster_name", "consensus.nodes", "caching.l2_max_size_mb", "caching.l3_max_size_mb"}
        assert set(manager.unused_config) == unused
        assert all(key in caplog.text for key in unused)
    assert not psutil.pid_exists(int(re.search(r"private agent was started \(pid (\d+)", caplog.text)[1]))


def test_a_programs_managers_share_the_default_data_at_once_and_in_the_next_run(tmp_path, caplog):
    def remember(manager, text):
        asyncio.run(manager.ai_consensus_manager.propose_ai_memory_update("mira", text, text, user_id="ann"))
        return {memory.content for memory in asyncio.run(manager.ai_consensus_manager.get_ai_memories("mira", user_id="ann"))}

    endpoint = f"unix:{tmp_path}/model"
    with DistributedSystemsManager({"region": "eu"}) as first:
        assert remember(first, "a") == {"a"}
        with DistributedSystemsManager({"load_balancing": {"endpoints": [endpoint]}}) as second:
            assert asyncio.run(second.load_balancer.route_request(Request("r", RequestType.API_CALL))).target_node == endpoint
            first.close()
            assert remember(second, "b") == {"a", "b"}
    with DistributedSystemsManager({"region": "us"}) as later:
        assert remember(later, "c") == {"a", "b", "c"}
    (folder,) = (tmp_path / "home/pilotfish/managers").iterdir()
    assert folder.stat().st_mode & 0o777 == 0o700
    pids = map(int, re.findall(r"private agent was started \(pid (\d+)", caplog.text))
    for pid in pids:
        wait_until(lambda pid=pid: not psutil.pid_exists(pid), "the private agent to exit")


def test_each_project_and_manager_id_has_its_own_folder(tmp_path):
    def folder(project, manager_id="", working_folder="."):
        script = tmp_path / project / "app.py"
        script.parent.mkdir(exist_ok=True)
        script.write_text(f"from pilotfish.distributed.data_folder import default_path\nprint(default_path({manager_id!r}))")
        return subprocess.check_output([sys.executable, script], cwd=tmp_path / working_folder, text=True)

    first = folder("inn")
    assert first == folder("inn", working_folder="inn")
    assert len({first, folder("shop"), folder("inn", "other")}) == 3


@pytest.mark.slow
@pytest.mark.parametrize(("choice", "expected"), [(0, ["Likes tea"]), (1, [])], ids=["mine", "another's"])
def test_the_store_that_all_programs_shared_is_neither_guessed_nor_passed_over(tmp_path, choice, expected):
    def memories(manager):
        return [memory.content for memory in asyncio.run(manager.ai_consensus_manager.get_ai_memories("mira", user_id="7"))]

    with DistributedSystemsManager({"data_dir": tmp_path / "home/pilotfish/manager"}) as manager:
        asyncio.run(manager.ai_consensus_manager.propose_ai_memory_update("mira", "m", "Likes tea", user_id="7"))
    with DistributedSystemsManager() as manager, pytest.raises(SidecarError) as refusal:
        memories(manager)
    subprocess.run(["sh", "-c", re.findall("`(.+?)`", str(refusal.value))[choice]], check=True)
    with DistributedSystemsManager() as manager:
        assert memories(manager) == expected


def test_without_a_data_folder_memories_are_refused_and_the_cache_works(tmp_path, caplog):
    (tmp_path / "home").write_text("not a folder")
    with DistributedSystemsManager() as manager:
        with pytest.raises(SidecarError):
            asyncio.run(manager.ai_consensus_manager.propose_ai_memory_update("mira", "m", "Likes tea", user_id="ann"))
        asyncio.run(manager.cache_manager.put("map", "shared"))
        assert asyncio.run(manager.cache_manager.get("map"))[0] == "shared"
    assert "until you set data_dir" in caplog.text


def test_examples_run_on_a_sidecar_and_the_overview_measures_it(agent):
    names = run_examples()
    with names["manager"] as manager:
        assert not manager.is_private
        assert [names["routing_decision"].target_node] == agent.config["services"]["web"]["endpoints"]
        assert {"region", "caching.l1_max_size_mb", "load_balancing.cluster_id"} < set(manager.unused_config)
        assert manager.get_system_overview()["system_status"] == "healthy"
        asyncio.run(manager.cache_manager.purge_user("user_123"))
        assert asyncio.run(manager.cache_manager.get("user_profile_123", user_id="user_123")) == (None, None)
        with httpx.Client(trust_env=False, timeout=60) as http:
            for status in (200, 200, 404, 500):
                http.post(f"{agent.url}/{status}")
        overview = manager.get_system_overview()
        assert overview["system_status"] == "degraded"
        assert overview["performance_targets"]["min_availability"] == {"target": 99.99, "measured": 75.0, "met": False}
        assert overview["system_metrics"]["cache_hit_rate"] == 50.0
        assert overview["system_metrics"]["global_latency_p99"] > 0
        assert "global_latency_p99" not in overview["no_data_yet"]
        agent.stop()
        assert manager.get_system_overview()["system_status"] == "unavailable"


def test_memories_stay_with_their_user_or_with_the_manager(agent):
    with DistributedSystemsManager({}) as manager, Sidecar(timeout_s=60) as sidecar:
        personas = manager.ai_consensus_manager
        sidecar.persona("mira").remember("Wolves live here", id="lore", lore=True)
        asyncio.run(personas.propose_ai_memory_update("mira", "unnamed", "User fears wolves"))
        asyncio.run(personas.propose_ai_memory_update("mira", "of ann", "Keeps wolves", user_id="ann"))
        for user, own in (("", {"unnamed": None}), ("ann", {"of ann": "ann"}), ("bob", {})):
            assert {one.id: one.user for one in asyncio.run(personas.get_ai_memories("mira", user_id=user))} == {"lore": None, **own}
        context = sidecar.persona("mira").context("bob", "Any wolves?")
        assert [fact.id for fact in context.lore + context.memories] == ["lore"]


def test_a_cached_value_is_a_miss_for_other_users(agent):
    with DistributedSystemsManager({}) as manager:
        cache = manager.cache_manager
        asyncio.run(cache.put("profile", "of ann", user_id="ann"))
        asyncio.run(cache.put("map", "shared"))
        assert [asyncio.run(cache.get("profile", user))[0] for user in ("ann", "bob", "")] == ["of ann", None, None]
        assert [asyncio.run(cache.get("map", user))[0] for user in ("ann", "")] == ["shared", "shared"]
        asyncio.run(cache.delete("profile"))
        assert asyncio.run(cache.get("profile", "ann")) == (None, None)


def test_the_overview_says_once_that_it_has_no_data_yet(agent, caplog):
    with DistributedSystemsManager({}) as manager:
        manager.get_system_overview()
        overview = manager.get_system_overview()
    assert overview["system_metrics"]["global_latency_p99"] is None
    assert {"global_latency_p99", "system_availability"} <= set(overview["no_data_yet"])
    assert caplog.text.count("has no data yet") == 1


def test_targets_become_objectives(agent, caplog):
    httpx.get(f"{agent.url}/200", trust_env=False, timeout=60)
    with DistributedSystemsManager({"performance_targets": {"min_availability": 99, "max_failure_rate": 0.5, "max_latency_ms": 120}}):
        assert agent.metric("pilotfish_objective_availability_ratio", service="web") == 0.995
        assert agent.metric("pilotfish_objective_latency_seconds", service="web", bound="0.1") == 0.1
    with DistributedSystemsManager({"performance_targets": {"min_availability": 100}}):
        assert "performance_targets raise no alerts" in caplog.text


def test_the_guide_runs(agent, capsys):
    exec(re.search(r"```python\n(.*?)```", (ROOT / "docs/guides/distributed-manager.md").read_text(), re.DOTALL)[1], {})
    assert "'measured': 100.0, 'met': True" in capsys.readouterr().out


def test_overview_falls_back_to_the_agent_without_its_coordinator(agent, closed_port, monkeypatch, caplog):
    monkeypatch.setattr(fleet.Fleet, "get", lambda self, path, *_: Admin.get(self, path, None, 0.05))
    with DistributedSystemsManager({"coordinator": closed_port}) as manager:
        assert manager.get_system_overview()["scope"] == "agent"
    assert "covers only the local agent" in caplog.text


@pytest.mark.parametrize(("coordinators", "is_found"), [(["127.0.0.1:7950"], True), (["coordinator:7950"], False), ([], False)])
def test_default_coordinator_is_only_for_a_local_fleet(coordinators, is_found):
    assert (fleet.find_coordinator(None, {"control": {"coordinators": coordinators}}) is not None) == is_found


def test_configured_sidecar_is_never_replaced(closed_port, monkeypatch):
    monkeypatch.setattr("pilotfish.distributed.manager.TIMEOUT_S", 0.1)
    monkeypatch.setenv("PILOTFISH_ADMIN", closed_port)
    with pytest.raises(AgentUnreachable, match=closed_port):
        DistributedSystemsManager({})


@pytest.mark.parametrize("config", [{"caching": 5}, {"region": 1}, {"performance_targets": {"max_latency_ms": "fast"}}])
def test_invalid_value_names_its_key(config):
    with pytest.raises(ValueError, match=next(iter(config))):
        DistributedSystemsManager(config)


@pytest.mark.slow
def test_private_agent_exits_with_a_killed_parent_and_keeps_its_data(closed_port, tmp_path):
    endpoints = [f"unix:{tmp_path}/{name}" for name in "ab"]
    config = {"data_dir": str(tmp_path / "data"), "load_balancing": {"endpoints": endpoints, "default_strategy": "round_robin"}, "typo": 1}
    (tmp_path / "agent.py").write_text("raise SystemExit('the application has its own module named agent')")
    script = f"""
import asyncio, os
from pilotfish import address, distributed
address.ADMIN_DEFAULT, address.ADMIN_SOCKET = {closed_port!r}, "absent"
manager = distributed.DistributedSystemsManager({config})
asyncio.run(manager.ai_consensus_manager.propose_emotional_state_update("a", dict(joy=0.5)))
os.kill(os.getpid(), 9)
"""
    ran = subprocess.run([sys.executable, "-c", script], cwd=tmp_path, capture_output=True, text=True)
    assert ran.returncode == -9, ran.stderr
    pid = int(re.search(r"\(pid (\d+)", ran.stderr)[1])
    wait_until(lambda: not os.path.exists(f"/proc/{pid}/exe"), "the private agent to exit")
    with DistributedSystemsManager(config) as manager:
        assert manager.unused_config == {"typo": "unknown key"}
        assert asyncio.run(manager.ai_consensus_manager.get_emotional_state("a")) == {"joy": 0.5}
        decisions = [asyncio.run(manager.load_balancer.route_request(Request("r", RequestType.API_CALL))) for _ in endpoints]
        assert sorted(decision.target_node for decision in decisions) == endpoints


@pytest.mark.slow
def test_routing_without_a_service_says_so(monkeypatch, caplog):
    monkeypatch.setattr("pilotfish.distributed.manager.has_sidecar", lambda config: False)
    with DistributedSystemsManager() as manager:
        assert asyncio.run(manager.load_balancer.route_request(Request("r", RequestType.API_CALL))).is_placeholder
    assert "own socket; set load_balancing.endpoints" in caplog.text


def test_availability_without_failures_is_exactly_100():
    assert {percent(requests / 7, requests / 7) for requests in range(1, 1000)} == {100.0}
