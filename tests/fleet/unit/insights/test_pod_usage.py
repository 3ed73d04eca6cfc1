"""A pod's usage against its limits, from Kubernetes objects to the agent's signals."""

import asyncio

import msgspec
import pytest

from agent.fleet.coordinator.anomaly.observations import Failure
from agent.fleet.coordinator.failure.pod_usage import PodUsage
from agent.fleet.coordinator.insights import pod_limits
from agent.fleet.coordinator.scaling.pod_metrics import MeasuredPod
from agent.fleet.coordinator.workloads.pod import Pod
from agent.fleet.insights import sampler
from agent.fleet.insights.sampler import PodSource
from tests.harness.kubernetes.pod_objects import MIB, pod_metrics, running_pod


def usage(pod, measured):
    return pod_limits.usage(msgspec.convert(pod, Pod), msgspec.convert(measured, MeasuredPod))


def test_each_container_is_measured_against_its_own_limit():
    pod = running_pod("a")
    pod["spec"]["containers"].append({"name": "worker", "resources": {"limits": {"memory": "1Gi", "cpu": "200m"}}})
    pod["status"]["containerStatuses"].append({**pod["status"]["containerStatuses"][0], "name": "worker"})
    measured = pod_metrics("a", 60)
    measured["containers"].append({"name": "worker", "usage": {"memory": "2048Ki", "cpu": "100000000n"}})
    expected = {"memory": 60 * MIB, "memory_limit": 100 * MIB, "memory:worker": 2 * MIB, "memory:worker_limit": 1024 * MIB, "cpu": 0.5}
    assert usage(pod, measured).values == expected


def test_only_an_oom_kill_is_a_failure():
    pod = running_pod("a", restarts=1, oom_killed=True)
    assert pod_limits.oom_kills(msgspec.convert(pod, Pod)) == {"memory": Failure(1_767_225_600, 100 * MIB, "5d8f")}
    pod["status"]["containerStatuses"][0]["lastState"]["terminated"]["reason"] = "Error"
    assert pod_limits.oom_kills(msgspec.convert(pod, Pod)) == {}


def test_a_request_is_no_limit_but_the_pods_own_limit_is():
    pod = running_pod("a")
    pod["spec"]["containers"][0]["resources"] = {"requests": {"memory": "10Mi", "cpu": "10m"}}
    assert usage(pod, pod_metrics("a", 60)).values == {"memory": 60 * MIB, "cpu": 0.1}
    pod["spec"]["resources"] = {"limits": {"memory": "200Mi"}}
    values = usage(pod, pod_metrics("a", 60)).values
    assert (values["memory:(pod)"], values["memory:(pod)_limit"]) == (100 * MIB, 200 * MIB)


@pytest.mark.parametrize("state", [{"running": {"startedAt": "2030-01-01T00:00:00Z"}}, {"waiting": {"reason": "CrashLoopBackOff"}}])
def test_the_metrics_of_a_killed_container_are_ignored(state):
    pod = running_pod("a", restarts=1)
    pod["status"]["containerStatuses"][0]["state"] = state
    assert usage(pod, pod_metrics("a", 99)) == PodUsage(restarts=1)


@pytest.mark.parametrize(
    ("kind", "name", "workload"),
    [("ReplicaSet", "shop-5d8f", "shop"), ("ReplicaSet", "shop-blue", "shop-blue"), ("StatefulSet", "db", ""), ("Job", "report", "")],
)
def test_only_interchangeable_pods_have_a_workload(kind, name, workload):
    pod = running_pod("a")
    pod["metadata"]["ownerReferences"] = [{"kind": kind, "name": name}]
    assert msgspec.convert(pod, Pod).workload == workload


def test_an_agent_that_is_the_whole_pod_reads_its_own_cgroup():
    pod = running_pod("a")
    del pod["spec"]["initContainers"]
    source = PodSource(is_expected=False)
    source.receive({"usage": msgspec.json.encode(usage(pod, pod_metrics("a", 60))).decode()})
    assert "cpu_seconds" in asyncio.run(source.read())


def test_the_agent_notices_each_restart_once():
    source = PodSource(is_expected=True)
    noticed = []
    for restarts in (3, 3, 4, 4):
        source.receive({"usage": f'{{"restarts": {restarts}}}'})
        noticed.append(source.take_restart())
    assert noticed == [False, False, True, False]


def test_old_values_expire(monkeypatch):
    source = PodSource(is_expected=True)
    source.receive({"usage": '{"values": {"memory": 1}}'})
    assert asyncio.run(source.read()) == {"memory": 1}
    monkeypatch.setattr(sampler, "STALE_S", -1)
    with pytest.raises(LookupError, match="no coordinator"):
        asyncio.run(source.read())
