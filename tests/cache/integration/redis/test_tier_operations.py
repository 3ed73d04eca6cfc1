"""Tier metrics, status and logs, on a real agent and Redis."""

import subprocess
import sys
from pathlib import Path

import pytest

from agent.app.reference import CATALOGUE, DOCUMENT, sample_names
from agent.cli.commands.status import lines
from agent.features.tiers.metrics import METRICS
from tests.harness.agent import AgentProcess
from tests.harness.redis.servers import GROUP, RedisSentinel, RedisServer
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("redis trouble")


def samples(agent: AgentProcess) -> dict[str, float]:
    """The tier metrics only."""
    text = agent.call("/metrics")[1].decode()
    rows = [line.rpartition(" ") for line in text.splitlines() if line.startswith("pilotfish_tier_")]
    return {name: float(value) for name, _, value in rows}


def test_tier_health_appears_in_metrics_status_and_log(tmp_path: Path) -> None:
    secret = tmp_path / "password"
    secret.write_text("s3cret-word")
    with RedisServer(password="s3cret-word") as server:
        tier = {"nodes": [server.address], "password_file": str(secret), "timeout": "2s"}
        with AgentProcess({"tiers": {"l2": tier}}) as agent:
            wait_until(lambda: agent.get("/status")["tiers"][0]["nodes"][0]["connections"], "a connection")
            (row,) = agent.get("/status")["tiers"]
            assert (row["name"], row["mode"], row["available"], row["writable"]) == ("l2", "standalone", True, True)
            state = f'pilotfish_tier_breaker_state{{calls="%s",node="{server.address}",tier="l2"}}'
            found = samples(agent)
            assert (found[state % "reads"], found[state % "writes"], found['pilotfish_tier_available{tier="l2"}']) == (0, 0, 1)
            assert found[f'pilotfish_tier_connections{{node="{server.address}",tier="l2"}}'] == 1
            assert {name.partition("{")[0] for name in found} <= {sample for name in METRICS for sample in sample_names(name)} | {
                f"{name}_created" for name in METRICS
            }
            server.kill()
            event = wait_until(lambda: agent.event("tier breaker open"), "the log to say so")
            assert (event["tier"], event["node"], event["why"], event["level"]) == ("l2", server.address, "gone", "warning")
            wait_until(lambda: samples(agent)[state % "reads"] == 1, "the breaker to be open in the metrics")
            assert samples(agent)['pilotfish_tier_available{tier="l2"}'] == 0
            snapshot = {"status": agent.get("/status"), "cache": agent.get("/cache"), "clusters": []}
            assert f"  l2: Redis (standalone), 0 of 1 nodes healthy, {server.address} gone" in lines(snapshot)
            server.restart()
            wait_until(lambda: agent.get("/status")["tiers"][0]["nodes"][0]["reason"] == "", "the tier to be back")
            wait_until(lambda: agent.event("tier breaker closed"), "the log to say so")
            assert agent.get("/status")["tiers"][0]["writable"]
            assert "s3cret-word" not in "".join(agent.stderr) and b"s3cret-word" not in agent.call("/config")[1]


def test_agent_starts_and_stops_with_redis_down() -> None:
    config = {"tiers": {"l2": {"nodes": ["127.0.0.1:1"]}, "l3": {"nodes": ["127.0.0.1:2", "no.such.host.invalid:1"], "mode": "cluster"}}}
    with AgentProcess(config) as agent:
        wait_until(lambda: not any(row["available"] for row in agent.get("/status")["tiers"]), "the breakers to open")
        assert agent.get("/status")["tiers"][1]["problem"].startswith("gone: ")
        assert agent.call("/readyz")[0] == 200


def test_sentinel_discovery_failure_is_logged(tmp_path: Path) -> None:
    secret = tmp_path / "password"
    secret.write_text("wrong")
    with RedisSentinel(sentinel_password="s3cret-word") as group:
        places = [sentinel.address for sentinel in group.sentinels]
        tier = {"nodes": places, "mode": "sentinel", "master": GROUP, "sentinel_password_file": str(secret)}
        with AgentProcess({"tiers": {"l2": tier}}) as agent:
            event = wait_until(lambda: agent.event("tier primary unknown"), "the log to say so")
            assert (event["tier"], event["level"]) == ("l2", "warning") and event["why"].startswith("refused: ")
            secret.write_text("s3cret-word")
            wait_until(lambda: agent.event("tier primary known"), "the log to say that it is over")
            assert agent.get("/status")["tiers"][0]["problem"] == ""
            assert len([line for line in agent.stderr if "tier primary unknown" in line]) == 1


def test_without_tiers_nothing_of_redis_is_loaded() -> None:
    code = "import sys, agent.app.agent, agent.cli.commands.agent, agent.admin.server; print([m for m in sys.modules if 'redis' in m])"
    loaded = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True).stdout
    assert loaded.strip() == "['agent.cache.redis', 'agent.cache.redis.config']"


def test_metrics_catalog_and_openapi_cover_tiers() -> None:
    assert set(METRICS) <= set(CATALOGUE)
    assert "tiers" in DOCUMENT["components"]["schemas"]["Status"]["required"]
