"""From the chart and agents of 0.2.0 to these, and on to the platform."""

import json

import pytest

from tests.containers.chart.kubernetes import (
    CHART,
    IMAGE,
    create_namespace,
    helm,
    kubectl,
    rolled_out,
    wait,
)
from tests.containers.chart.pods import IDLE, SERVER, deployment, injectors, pods, served_by, service
from tests.containers.cluster import TIMEOUT, apply
from tests.containers.shell import build, run
from tests.harness.access import token

pytestmark = pytest.mark.nightly
RELEASED_0_2 = "registry.example/released:0.2.0"
VALUES = {
    "region": "eu",
    "image": dict(zip(("repository", "tag"), RELEASED_0_2.split(":"), strict=True)),
    "mtls": {"mode": "strict"},
    "fleet": {"namespaces": ["before"]},
    "injector": {"replicas": 1},
    "coordinator": {"enabled": True, "replicas": 1, "tokens": [token("ops", "admin")]},
}
PLATFORM = {"enabled": True, "replicas": 1}
USE_THE_PLATFORM = "import pilotfish; one = pilotfish.Sidecar(); one.kv.put('turn', '1'); one.persona('bard').remember('A song')"


def scaling_policy(method, body=None):
    (head,) = pods("pilotfish", "pilotfish-coordinator")
    return head.request(15040, "/v1/scaling/api", method, body, "ops")


def upgrade(**values):
    helm(f"upgrade pilotfish {CHART} --reuse-values --wait {TIMEOUT} --values -", stdin=json.dumps(values))
    wait(lambda: len(injectors()) == 1, "the old injector to end")


def test_upgrade_keeps_data_values_and_traffic(install):
    build("release-0.2.0")
    run(f"docker save {RELEASED_0_2} | ctr --namespace k8s.io images import -")
    create_namespace("before")
    install(VALUES, chart=f"/state/release-0.2.0/{CHART}")
    apply("before", service("api", "api"), *deployment("api", SERVER), *deployment("web", IDLE))
    rolled_out("before", "api", "web")
    scaling_policy("PUT", {"max_replicas": 9})
    (old_client,) = pods("before", "web-")
    with old_client.load("post", "http://api/") as results:
        upgrade(image=IMAGE)
        kubectl("-n before rollout restart deployment/api")
        rolled_out("before", "api")
        wait(lambda: len(served_by(results)) == 2, "requests to the new server")
        upgrade(platform=PLATFORM)
    assert len(served_by(results)) == 2 and all(result["caller"] for result in results)
    assert scaling_policy("GET")["policy"]["max_replicas"] == 9
    access = {"namespace": "before", "verb": "list", "group": "metrics.k8s.io", "resource": "pods"}
    review = {"spec": {"user": "system:serviceaccount:pilotfish:pilotfish-coordinator", "resourceAttributes": access}}
    response = kubectl("create --raw /apis/authorization.k8s.io/v1/subjectaccessreviews --filename -", json.dumps(review))
    assert json.loads(response)["status"]["allowed"]
    assert json.loads(helm("get values pilotfish --output json")) == {**VALUES, "image": IMAGE, "platform": PLATFORM}

    create_namespace("after")  # not among fleet.namespaces
    apply("after", *deployment("game", IDLE))
    rolled_out("after", "game")
    (game,) = pods("after", "game-")
    game.output("python", "-c", USE_THE_PLATFORM)
    assert served_by(game.call("get", "http://api.before/"))
