"""The one record of a replica, from its agent and its pod."""

from random import Random
from types import SimpleNamespace

import msgspec
import pytest

from agent.core.latency import quantile_s
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.report import decode
from agent.fleet.coordinator.workloads.pod import Pod
from agent.fleet.coordinator.workloads.pods import selects
from agent.fleet.coordinator.workloads.replica import pod_key, replica_of
from agent.proxy.telemetry.counters import ServiceCounters

STARTED = "2027-01-01T00:00:00Z"
LATER = "2027-01-01T00:10:00Z"


def pod(ready, since=STARTED, **metadata):
    status = {"phase": "Running", "startTime": STARTED, "conditions": [{"type": "Ready", "status": ready, "lastTransitionTime": since}]}
    return msgspec.convert({"metadata": {"name": "web-0", "namespace": "shop", **metadata}, "status": status}, Pod)


def agent(application="healthy", **fields):
    return AgentRecord(
        "web-0.shop", report=decode({"replica": {"namespace": "shop", "pod": "web-0", "application": application}}), **fields
    )


@pytest.mark.parametrize(
    ("record", "pods", "phase"),
    [
        (agent(), [pod("True")], "ready"),
        (agent(), [pod("False")], "starting"),
        (agent(), [pod("False", LATER)], "unready"),
        (agent("unhealthy"), [pod("True")], "unready"),
        (agent(), [pod("True", deletionTimestamp=LATER)], "terminating"),
        (agent(draining=True), [pod("False", LATER)], "terminating"),
        (agent(state="dead"), [], "gone"),
        (agent(state="dead"), None, "ready"),
        (agent("starting"), None, "starting"),
        (agent(), [], "ready"),
    ],
)
def test_phase(record, pods, phase):
    directory = SimpleNamespace(in_namespace=lambda _: None if pods is None else {one.key: one for one in pods})
    assert replica_of(record, directory).phase == phase


def test_an_agent_is_in_a_pod_only_if_it_reports_a_namespace():
    assert pod_key(AgentRecord("web-0.shop", report=decode({"replica": {"namespace": "shop"}}))) == ("shop", "web-0")
    assert pod_key(AgentRecord("host.example", report=decode({"replica": {"metrics": {"cpu_capacity": 1}}}))) == ("", "host.example")


def test_selectors():
    labels = {"app": "web", "example.com/tier": "a"}
    matching = ["app=web", "app==web,example.com/tier in (a, b)", "app,!test", "app!=api", "test notin (x)", "test!=x"]
    others = ["", "app=api", "app=web,test", "!app", "app notin (api,web),app", "app>1", "app=web,,", "(", "test in (x)"]
    assert [selector for selector in matching + others if selects(selector, labels)] == matching


def test_a_latency_is_reported_within_four_percent():
    random = Random(1)
    for _ in range(500):
        latency_s = 10 ** random.uniform(-3.5, 3)
        counters = ServiceCounters("web")
        counters.record_first_byte(latency_s)
        assert quantile_s(dict(enumerate(counters.first_byte)), 0.99) == pytest.approx(latency_s, rel=0.041)
