"""The platform with OpenShift's values, where every pod runs with UIDs from its namespace's range.

The node is not OpenShift, so the test assigns the IDs that OpenShift's admission would.
"""

import json

import pytest
import yaml

from agent.fleet.injector.server import UID_RANGE
from tests.across.containers import cluster
from tests.across.containers.cluster import FULL, REPOSITORY, RESTRICTED, SLIM, TIMEOUT, UNPRIVILEGED, apply, await_rollouts, pod, service
from tests.across.containers.shell import attempt, build, eventually, run

FIRST_UIDS = {"pilotfish": 1_000_680_000, "games": 1_000_690_000}
RANGE_SIZE = 10_000
VALUES = {
    "openshift": True,
    "image": {"repository": REPOSITORY, "tag": "local", "sidecar": SLIM},
    "mtls": {"mode": "strict"},
    "nodePlugin": {"enabled": True, "chained": False},
    "injector": {"replicas": 1},
    "coordinator": {"enabled": True, "replicas": 1},
    "fleet": {"namespaces": ["games"]},
    "platform": {"enabled": True, "replicas": 1, **cluster.NODE_VALUES["platform"]},
}
KUBECTL = "kubectl --namespace games"


def assign_ids(spec, namespace):
    assigned = {"runAsUser": FIRST_UIDS[namespace], "fsGroup": FIRST_UIDS[namespace]}
    spec["securityContext"] = assigned | spec.get("securityContext", {})


def install_chart():
    rendered = run("helm --namespace pilotfish template pilotfish charts/pilotfish --no-hooks --values -", json.dumps(VALUES))
    objects = [one for one in yaml.safe_load_all(rendered) if one]
    for one in objects:
        if one["kind"] in ("Deployment", "StatefulSet", "Job"):
            assign_ids(one["spec"]["template"]["spec"], "pilotfish")
    run("kubectl apply --filename -", yaml.safe_dump_all(objects))
    await_rollouts("pilotfish")


def application(name, *command):
    security = {key: value for key, value in UNPRIVILEGED.items() if key != "runAsUser"}
    found = pod(name, {"image": SLIM, "command": command, "securityContext": security})
    assign_ids(found["spec"], "games")
    return found


@pytest.fixture(scope="module", autouse=True)
def games():
    build("full", "slim")
    with cluster.new_cluster("openshift", FULL, SLIM):
        for namespace, first in FIRST_UIDS.items():
            run(f"kubectl create namespace {namespace} && kubectl annotate namespace {namespace} {UID_RANGE}={first}/{RANGE_SIZE}")
        install_chart()
        run(f"kubectl label namespace games pilotfish.io/inject=enabled {RESTRICTED}")
        api, game = application("api", "python", "-m", "http.server", "8080"), application("game", "sleep", "infinity")
        eventually(f"{KUBECTL} create --dry-run=server --output yaml --filename -", "pilotfish-config", json.dumps(game))
        apply("games", api, game, service("api", 80, 8080))
        run(f"{KUBECTL} wait pods --all --for condition=Ready {TIMEOUT}")
        yield


def test_the_agent_runs_with_the_last_uid_of_the_range():
    assert int(run(f"{KUBECTL} exec game -c pilotfish -- id -u")) == FIRST_UIDS["games"] + RANGE_SIZE - 1


@pytest.mark.parametrize("namespace", FIRST_UIDS)
def test_no_container_has_a_uid_outside_its_namespaces_range(namespace):
    allowed = range(FIRST_UIDS[namespace], FIRST_UIDS[namespace] + RANGE_SIZE)
    specs = [one["spec"] for one in json.loads(run(f"kubectl --namespace {namespace} get pods --output json"))["items"]]
    assert specs
    for spec in specs:
        for container in (*spec["containers"], *spec.get("initContainers", ())):
            security = spec["securityContext"] | container.get("securityContext", {})
            assert security["runAsUser"] in allowed, container["name"]


def test_pods_call_each_other_only_with_mtls():
    script = "import urllib.request as http; print(http.urlopen('http://api/', timeout=30).status)"
    eventually(f'{KUBECTL} exec game -c app -- python -c "{script}"', "200")
    address = run(f"{KUBECTL} get service api --output jsonpath={{.spec.clusterIP}}")
    curl_errors = {52: "empty reply", 56: "connection reset"}
    assert attempt(f"curl --max-time 30 http://{address}/").returncode in curl_errors


def test_the_platform_stores_documents():
    script = "import pilotfish; ann = pilotfish.Sidecar().documents.document('players', 'ann'); ann.put({'score': 37}); print(ann.get())"
    eventually(f'{KUBECTL} exec game -c app -- python -c "{script}"', "'score': 37")
    assert cluster.restart_counts() == {}
