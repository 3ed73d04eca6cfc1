"""Memory leaks in a restricted namespace, whose pods have no annotation. The tests share a cluster, in order.

The platform only warns by default, so the tests choose `drain` and then `evict`.
They also shorten the sampling intervals, so that a leak takes minutes instead of half an hour.
The coordinator acts only on workloads that have been OOM-killed before, so one pod of each leaking workload is killed first.
"""

import json
from collections import Counter
from pathlib import Path

import pytest

from tests.across.containers import cluster
from tests.across.containers.cluster import FULL, REPOSITORY, RESTRICTED, SLIM, TIMEOUT, apply, await_rollouts, pod, service
from tests.across.containers.leaking import LIMIT_BYTES
from tests.across.containers.shell import build, eventually, run
from tests.across.containers.stand_ins import metrics_server
from tests.harness.wait import wait_until

PROGRAM = Path(__file__).with_name("leaking.py").read_text()
LEAK_S = 240
VALUES = {
    "image": {"repository": REPOSITORY, "tag": "local", "sidecar": SLIM},
    "mtls": {"mode": "strict"},
    "nodePlugin": {"enabled": True},
    "injector": {"replicas": 1, "agentConfig": {"insights": {"interval": "2s"}}},
    "coordinator": {"enabled": True, "replicas": 1, "anonymous": "viewer", "config": {"coordinator": {"insights": {"interval": "2s"}}}},
    "fleet": {"namespaces": ["games"]},
    "platform": {"enabled": True, "replicas": 1, **cluster.NODE_VALUES["platform"]},
}
HELM = f"helm --namespace pilotfish upgrade --install pilotfish charts/pilotfish --create-namespace --wait {TIMEOUT}"
KUBECTL = "kubectl --namespace games"
LEAKING = ("drained", "replaced", "everywhere")
MESHED = (*LEAKING, "cached")
NO_SIDECAR = {"inject": "false"}
CONTROL_URLS = ["http://control/"] * 5
"""Each adds callers. A request picks a replica at random, so a kill and a quick restart can miss a few callers altogether."""
KILLED_FIRST = set()


def program(*arguments):
    resources = {"requests": {"cpu": "50m"}, "limits": {"memory": str(LIMIT_BYTES)}}
    return {"image": SLIM, "command": ["python", "-u", "-c", PROGRAM, *arguments], "resources": resources}


def deployment(name, annotations=None):
    probe = {"readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 2, "timeoutSeconds": 10}}
    template = pod(name, program("serve", str(LEAK_S)) | probe, annotations, terminationGracePeriodSeconds=30)
    spec = {"replicas": 2, "selector": {"matchLabels": {"app": name}}, "template": {key: template[key] for key in ("metadata", "spec")}}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec}


def start_metrics_api():
    files = "--volume /state/k8s:/state/k8s:ro --volume /src/tests/across/containers/stand_ins:/stand_ins:ro"
    run(f"docker run --detach --network host --user 0 --no-healthcheck {files} --entrypoint python {SLIM} /stand_ins/metrics_server.py")
    backend = {"namespace": "kube-system", "name": "metrics-server", "port": metrics_server.PORT}
    spec = {"group": "metrics.k8s.io", "version": "v1beta1", "groupPriorityMinimum": 100, "versionPriority": 100}
    spec |= {"service": backend, "insecureSkipTLSVerify": True}
    run("kubectl --namespace kube-system create service externalname metrics-server --external-name localhost")
    metadata = {"name": "v1beta1.metrics.k8s.io"}
    apply("kube-system", {"apiVersion": "apiregistration.k8s.io/v1", "kind": "APIService", "metadata": metadata, "spec": spec})
    eventually("kubectl get --raw /apis/metrics.k8s.io/v1beta1/namespaces/default/pods", "PodMetricsList")


def pods(name):
    found = json.loads(run(f"{KUBECTL} get pods --selector app={name} --output json"))["items"]
    return {one["metadata"]["name"]: one for one in found}


def insights(name, namespace="games", container="pilotfish"):
    script = "import urllib.request as http; print(http.urlopen('http://127.0.0.1:15020/insights').read().decode())"
    return json.loads(run(f'kubectl --namespace {namespace} exec {name} -c {container} -- python -c "{script}"'))


def leak(name):
    run(f"{KUBECTL} exec {name} -c app -- sh -c 'kill -USR1 1'")


def was_oom_killed(status):
    return status["status"]["containerStatuses"][0]["lastState"].get("terminated", {}).get("reason") == "OOMKilled"


def oom_kill_one(name):
    victim = max(pods(name))
    run(f"{KUBECTL} exec {victim} -c app -- sh -c 'kill -USR2 1' || true")  # the kill can take the shell with it
    wait_until(lambda: was_oom_killed(pods(name)[victim]), "the first OOM kill", 120, interval_s=3)
    run(f"{KUBECTL} wait pod {victim} --for condition=Ready {TIMEOUT}")
    KILLED_FIRST.add(victim)


def coordinator(path):
    return json.loads(eventually(f"kubectl get --raw /api/v1/namespaces/pilotfish/services/pilotfish-coordinator:api/proxy/v1/{path}"))


def recoveries(name):
    """Those that acted, oldest first."""
    return [one for one in reversed(coordinator("recoveries")) if one["service"] == name and one["phase"] not in ("blocked", "dry_run")]


def await_recoveries(name, count):
    def ended():
        found = [one for one in recoveries(name) if one["phase"] in ("done", "failed")]
        return found if len(found) >= count else None

    found = wait_until(ended, f"{count} recoveries of {name}", 2 * LEAK_S, interval_s=5)
    assert [(one["phase"], one["signal"], one["reason"]) for one in found] == [("done", "memory", "")] * count
    return found


def outcomes(name, client="client"):
    lines = run(f"{KUBECTL} logs {client} -c app").splitlines()
    counts = Counter(line.partition(" ")[2] for line in lines if line.startswith(f"http://{name}/"))
    print(name, dict(counts))
    return counts


@pytest.fixture(scope="module", autouse=True)
def games():
    build("full", "slim")
    with cluster.new_cluster("prediction", FULL, SLIM):
        start_metrics_api()
        run(f"{HELM} --values - --set coordinator.config.coordinator.recovery.mode=drain", json.dumps(VALUES))
        run(f"kubectl create namespace games && kubectl label namespace games pilotfish.io/inject=enabled {RESTRICTED}")
        eventually(f"{KUBECTL} create --dry-run=server --output yaml --filename -", "pilotfish-config", json.dumps(pod("any", program())))
        apply("games", *map(deployment, MESHED), deployment("control", NO_SIDECAR))
        apply("games", *(service(name, 80, 8080) for name in (*MESHED, "control")))
        await_rollouts("games")
        for name in LEAKING:
            oom_kill_one(name)
        apply("games", pod("client", program("call", *(f"http://{name}/" for name in MESHED))))
        apply("games", pod("plain-client", program("call", *CONTROL_URLS), NO_SIDECAR))
        run(f"{KUBECTL} wait pods --all --for condition=Ready {TIMEOUT}")
        run(f"{KUBECTL} exec {min(pods('cached'))} -c app -- sh -c 'kill -HUP 1'")
        yield


def test_agents_know_their_containers_usage_and_limit():
    name = min(pods("drained"))
    memory = wait_until(lambda: insights(name)["signals"].get("memory"), "the pod's usage", 120, interval_s=3)
    assert memory["limit"] == LIMIT_BYTES
    assert 2**20 < memory["value"] < LIMIT_BYTES / 2
    assert insights(name)["problems"] == {}
    data_pod = ("pilotfish-data-0", "pilotfish", "data")
    assert wait_until(lambda: insights(*data_pod)["signals"].get("memory"), "the data pod's usage", 120, interval_s=3)["limit"] == 2**30


def test_a_drained_pod_is_killed_without_traffic_and_returns():
    before = pods("drained")
    leaking = min(before)
    leak(leaking)
    (recovery,) = await_recoveries("drained", 1)
    assert recovery["pod"] == leaking
    run(f"{KUBECTL} wait pod {leaking} --for condition=Ready {TIMEOUT}")
    after = pods("drained")
    assert after.keys() == before.keys()
    assert was_oom_killed(after[leaking])
    assert outcomes("drained").keys() == {"200"}


def test_a_pod_whose_page_cache_fills_its_limit_stays_in_service():
    name = min(pods("cached"))
    is_v2 = Path("/sys/fs/cgroup/cgroup.controllers").exists()
    peak_file = "memory.peak" if is_v2 else "memory/memory.max_usage_in_bytes"
    peak_usage = f"{KUBECTL} exec {name} -c app -- cat /sys/fs/cgroup/{peak_file}"
    wait_until(lambda: int(run(peak_usage)) >= 0.99 * LIMIT_BYTES, "a full page cache", 2 * LEAK_S, interval_s=5)
    wait_until(lambda: insights(name)["signals"]["memory"]["value"] > LIMIT_BYTES / 2, "the agent to see the cache", LEAK_S, interval_s=3)
    decisions = [one for one in coordinator("recoveries") if one["pod"] == name]  # reclaim can blur the trend, so there may be none
    print(insights(name)["signals"]["memory"], decisions)
    assert all(one["reason"].startswith("only a warning") for one in decisions)
    assert_untouched("cached")


def assert_untouched(name):
    assert recoveries(name) == []
    for found in pods(name).values():
        (ready,) = (one for one in found["status"]["conditions"] if one["type"] == "Ready")
        assert ready["status"] == "True"
        assert found["status"]["containerStatuses"][0]["restartCount"] == 0
    assert outcomes(name).keys() == {"200"}


@pytest.fixture(scope="module")
def leaks():
    """Switch eviction on, and start leaks in one replica, in all replicas, and in the control. Returns those pods by Deployment."""
    run(f"{HELM} --values - --set coordinator.recovery.evict=true", json.dumps(VALUES))
    leaking = {"replaced": [min(pods("replaced"))], "everywhere": sorted(pods("everywhere")), "control": [min(pods("control"))]}
    assert outcomes("control", "plain-client").keys() == {"200"}
    for names in leaking.values():
        for name in names:
            leak(name)
    return leaking


def test_a_leaking_pod_is_replaced_before_its_oom_kill(leaks):
    (healthy,) = pods("replaced").keys() - leaks["replaced"]
    (recovery,) = await_recoveries("replaced", 1)
    assert [recovery["pod"]] == leaks["replaced"]
    assert_replaced_unharmed("replaced", leaks["replaced"])
    assert healthy in pods("replaced")


def assert_replaced_unharmed(name, leaking):
    wait_until(lambda: pods(name).keys().isdisjoint(leaking), "the evicted pods to end", 120, interval_s=3)
    for old in leaking:  # the kubelet reports each start of a container, so a restart would be one more
        selector = f"involvedObject.name={old},involvedObject.fieldPath=spec.containers{{app}},reason=Started"
        starts = run(f"{KUBECTL} get events --field-selector '{selector}' --output jsonpath='{{.items[*].count}}'")
        assert sum(map(int, starts.split())) == 1 + (old in KILLED_FIRST)
    assert outcomes(name).keys() == {"200"}


def test_a_leak_in_every_replica_replaces_one_at_a_time(leaks):
    found = await_recoveries("everywhere", 2)
    assert sorted(one["pod"] for one in found) == leaks["everywhere"]
    agents = {one["agent"] for one in found}
    records = [one for one in coordinator("audit?limit=200")["records"] if one["subject"] in agents]
    changes = [one["action"] for one in sorted(records, key=lambda one: one["number"])]
    assert [action for action in changes if action in ("recovery.draining", "recovery.done")] == ["recovery.draining", "recovery.done"] * 2
    assert_replaced_unharmed("everywhere", leaks["everywhere"])


def test_eviction_spares_the_pod_with_a_full_page_cache(leaks):
    assert_untouched("cached")


def test_the_control_is_killed_and_loses_requests(leaks):
    (leaking,) = leaks["control"]
    wait_until(lambda: was_oom_killed(pods("control")[leaking]), "the OOM kill", LEAK_S, interval_s=3)
    assert outcomes("control", "plain-client").keys() > {"200"}
    assert {name for name, _ in cluster.restart_counts()} <= {leaking, *pods("drained"), *KILLED_FIRST}
