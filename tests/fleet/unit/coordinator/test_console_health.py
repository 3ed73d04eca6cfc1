"""The fleet's measurements, targets and component states, from its agents' reports."""

import json

import jsonschema
import msgspec
import pytest

from agent.core.latency import bucket_of, pack
from agent.core.schema import response_schema
from agent.fleet.coordinator.config import CoordinatorConfig
from agent.fleet.coordinator.console.health import HealthMonitor
from agent.fleet.coordinator.console.overview import FleetHealth
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.report import decode


def monitor(**config):
    return HealthMonitor(msgspec.convert(config, CoordinatorConfig), bounds_s=(0.1, 1.0))


def agent(region="eu", instance=1, started_at=0.0, **sections):
    return AgentRecord(f"{region}-1", region, instance=instance, started_at=started_at, report=decode({"services": {}} | sections))


def calls(fast=0, slow=0, endless=0, errors=0):
    return {"requests": fast + slow + endless, "errors": errors, "latency": [fast, slow, endless]}


def documents(lag_ms=5.0, reachable=True):
    return {"error": "", "lag_ms": lag_ms, "replicas": [{"name": "us-1", "reachable": reachable, "staleness_s": 0.1}]}


def commands(has_leader=True, slow=0):
    return {"has_leader": has_leader, "bounds_ms": [5.0, 50.0], "latency": [10, slow, 0]}


def sample(watcher, now, *agents):
    for record in agents:
        watcher.traffic.read(record, now)
    watcher.traffic.advance(now)
    watcher.record_history(agents, now)
    return json.loads(json.dumps(watcher.assess(agents, {}), allow_nan=False))


def column(health, indicator, field="value"):
    return {scope["name"]: scope["readings"][indicator][field] for scope in health["scopes"]}


def test_a_small_region_cannot_hide_in_the_total():
    large, small = agent(services={"web": calls(9990)}), agent("us", services={"web": calls(slow=10, errors=1)})
    health = sample(monitor(), 1, large, small)
    assert column(health, "availability") == {"fleet": 99.99, "eu": 100, "us": 90}
    assert column(health, "latency_ms") == {"fleet": 100, "eu": 100, "us": 1000}
    assert health["missed_targets"] == ["us: availability is 90 %, target ≥ 99.9 %"]
    assert health["status"] == "degraded"
    jsonschema.validate(health, response_schema(FleetHealth))


def test_only_recent_requests_count_across_restarts():
    watcher = monitor()
    sample(watcher, 100, agent(services={"web": calls(1000, errors=900)}))
    sample(watcher, 110, agent(services={"web": calls(1010, errors=905)}))
    sample(watcher, 120, agent(instance=2, started_at=115, services={"web": calls(10)}))
    health = sample(watcher, 145, agent(instance=2, started_at=115, services={"web": calls(20)}))
    assert column(health, "availability", "history")["eu"] == [None, 50, 75, 100]
    assert health["status"] == "healthy"


def test_latency_beyond_the_histogram_misses_its_target():
    health = sample(monitor(performance_targets={"max_latency_ms": 100}), 1, agent(services={"web": calls(endless=5)}))
    assert column(health, "latency_ms", "met") == {"fleet": False, "eu": False}
    assert health["missed_targets"] == ["eu: p99 latency of web is off the scale, target ≤ 100 ms"]


def test_a_slow_service_is_judged_by_its_own_objective():
    watcher = monitor(performance_targets={"max_latency_ms": 100}, objectives={"llm": {"latency": 1.0, "latency_percentile": 90}})
    health = sample(watcher, 1, agent(services={"web": calls(10), "llm": calls(slow=95, endless=5)}))
    assert column(health, "latency_ms") == {"fleet": 100, "eu": 100, "llm": 1000}
    assert health["status"] == "healthy"


def test_the_operator_overrides_the_strictest_declaration():
    first = agent(targets={"max_latency_ms": 10, "target_cache_hit_rate": 95, "min_availability": 90})
    second = agent("us", targets={"target_cache_hit_rate": 50})
    health = sample(monitor(performance_targets={"max_latency_ms": 100}), 1, first, second)
    assert [one["target"] for one in health["scopes"][0]["readings"].values()] == [99.9, 100, 95, 500, None]


@pytest.mark.parametrize(
    ("sections", "component", "state"),
    [
        ({"documents": documents()}, "replication", "healthy"),
        ({"documents": documents(lag_ms=1000.0)}, "replication", "degraded"),
        ({"documents": documents(reachable=False)}, "replication", "failing"),
        ({"commands": commands()}, "consensus", "healthy"),
        ({"commands": commands(slow=5)}, "consensus", "degraded"),
        ({"commands": commands(has_leader=False)}, "consensus", "failing"),
        ({"cache_layers": {"l1": True}}, "caching", "healthy"),
        ({"cache_layers": {"l1": True, "l2": False}}, "caching", "degraded"),
        ({"services": {"web": {"endpoints": 2, "endpoints_up": 1}}}, "load_balancing", "degraded"),
        ({"services": {"web": {"endpoints": 2, "endpoints_up": 0}}}, "load_balancing", "failing"),
        ({"documents": 7, "commands": "text", "targets": [1]}, "failure_detection", "healthy"),
    ],
)
def test_a_report_decides_only_its_own_component(sections, component, state):
    health = sample(monitor(performance_targets={"max_consensus_latency_ms": 10}), 1, agent(**sections))
    in_use = {one["name"]: one["state"] for one in health["components"] if one["state"] != "off"}
    assert in_use == {"failure_detection": "healthy", component: state}


@pytest.mark.parametrize(("agent_state", "state"), [("dead", "failing"), ("left", "off")])
def test_a_component_whose_agents_have_died_is_not_off(agent_state, state):
    lost = agent(documents=documents(), commands=commands())
    lost.state = agent_state
    health = sample(monitor(), 1, lost, agent("us", commands=commands()))
    states = {one["name"]: one["state"] for one in health["components"]}
    assert (states["replication"], states["consensus"], states["caching"]) == (state, "healthy", "off")


def test_latency_is_the_recent_time_to_the_first_byte():
    def streaming(**counts):
        first_bytes = pack({bucket_of(seconds): counts.get(name, 0) for name, seconds in (("fast", 0.12), ("slow", 9.0))})
        return agent(services={"web": calls(endless=sum(counts.values()))}, first_bytes={"web": first_bytes})

    watcher = monitor(performance_targets={"max_latency_ms": 130})
    sample(watcher, 100, streaming(slow=500))
    health = sample(watcher, 110, streaming(slow=500, fast=100))
    assert column(health, "latency_ms")["eu"] == pytest.approx(120, rel=0.04)
    assert health["status"] == "healthy"


def test_missing_reports_are_not_healthy():
    assert [one["text"] for one in sample(monitor(), 1)["problems"]] == ["no agent is reporting"]
    health = sample(monitor(), 1, agent(), AgentRecord("new", "eu"))
    assert (health["status"], [one["text"] for one in health["problems"]]) == ("degraded", ["new has not sent a report yet"])


def test_a_small_service_cannot_hide_in_its_region():
    record = agent(services={"web": calls(100_000), "pay": calls(10, errors=5)})
    health = sample(monitor(), 1, record)
    assert (health["status"], [one["text"] for one in health["problems"]]) == ("degraded", ["pay: 50 % of its requests failed"])
    assert sample(monitor(objectives={"pay": {"availability": 40}}), 1, record)["status"] == "healthy"


@pytest.mark.parametrize(
    ("sections", "name"),
    [
        ({"replica": {"service": "pay"}}, "application of pay"),
        ({"replica": {"service": "shop", "namespace": "test"}}, "application of shop.test"),
        ({"declarations": {"pay.shop": {}}}, "application of pay.shop"),
        ({}, "application"),
    ],
)
def test_one_application_cannot_hide_behind_another(sections, name):
    busy = agent(services={"application": calls(100_000) | {"endpoints": 1, "endpoints_up": 1}}, replica={"service": "shop"})
    broken = agent(services={"application": calls(10, errors=10) | {"endpoints": 1, "endpoints_up": 0}}, **sections)
    broken.id = "eu-2"
    problems = [(one["state"], one["text"]) for one in sample(monitor(), 1, busy, broken)["problems"]]
    assert problems == [("failing", f"{name} has no usable endpoint"), ("degraded", f"{name}: 100 % of its requests failed")]


def test_a_shortened_list_of_problems_says_so():
    health = monitor().assess([agent()], {}, other_problems={"rollout": list("abcdefgh")})
    assert [one["text"] for one in health["problems"]] == ["a", "b", "c", "and 5 more"]


def test_slow_regions_do_not_hide_a_missed_availability():
    slow = [agent(region, services={"web": calls(slow=100)}) for region in "abcde"]
    failing = agent("us", services={"web": calls(1000, errors=5)})
    health = sample(monitor(performance_targets={"max_latency_ms": 200}), 1, *slow, failing)
    assert [one["text"] for one in health["problems"]][3:] == ["and 2 more", "us: availability is 99.5 %, target ≥ 99.9 %"]


def test_cut_replication_is_not_idle():
    health = sample(monitor(), 1, agent(documents=documents(lag_ms=None, reachable=False)))
    [tile] = [one for one in health["components"] if one["name"] == "replication"]
    assert (tile["state"], tile["summary"]) == ("failing", "1 problem")
