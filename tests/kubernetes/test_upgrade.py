"""From the last release's chart and agents to this one, and on to the platform."""

import json

import pytest

from tests.harness.access import token
from tests.kubernetes.control_plane import PREVIOUS_RELEASE, WAIT_S
from tests.kubernetes.manifests import IDLE, SERVER, call, deployment, load, output, served_by, service

VALUES = {
    "region": "eu",
    "image": {"tag": "previous"},
    "mtls": {"mode": "strict"},
    "fleet": {"namespaces": ["before"]},
    "injector": {"replicas": 1},
    "coordinator": {"enabled": True, "replicas": 1, "tokens": [token("ops", "admin")]},
}
POLICY = "http://127.0.0.1:15040/v1/scaling/api"


@pytest.fixture(scope="module", autouse=True)
def release(cluster, install):
    (cluster.folder / "before.json").write_text(json.dumps(VALUES))
    cluster.namespace("before")
    install("--values before.json", chart=PREVIOUS_RELEASE / "charts" / "pilotfish")
    cluster.apply(service("api", "api"), *deployment("api", SERVER), *deployment("web", IDLE), namespace="before")
    cluster.rolled_out("before", "api", "web")
    yield
    cluster.kubectl("-n pilotfish delete pvc --all --wait=false")


def test_upgrade_keeps_data_values_and_traffic(cluster, node):
    def coordinator(*options):
        return json.loads(
            output(
                node.pods("pilotfish", "pilotfish-coordinator")[-1],
                "coordinator",
                "curl",
                "-sf",
                "--oauth2-bearer",
                "ops",
                *options,
                POLICY,
            )
        )

    def upgrade(options):
        cluster.helm(f"upgrade pilotfish CHART --reuse-values --wait --timeout {2 * WAIT_S}s {options}")
        cluster.wait(lambda: len(node.pods("pilotfish", "pilotfish-injector")) == 1, "the old injector to end")

    coordinator("-XPUT", "--json", '{"max_replicas": 9}')
    (old_client,) = node.pods("before", "web-")
    with load(old_client, "post", "http://api/") as results:
        upgrade("--set image.tag=current")
        cluster.kubectl("-n before rollout restart deployment/api")
        cluster.rolled_out("before", "api")
        cluster.wait(lambda: len(served_by(results)) == 2, "requests to the new server")
        upgrade("--set platform.enabled=true,platform.replicas=1")
    assert len(served_by(results)) == 2 and all(result["caller"] for result in results)
    assert coordinator()["policy"]["max_replicas"] == 9
    access = {"namespace": "before", "verb": "list", "group": "metrics.k8s.io", "resource": "pods"}
    review = {"spec": {"user": "system:serviceaccount:pilotfish:pilotfish-coordinator", "resourceAttributes": access}}
    assert cluster.api.post("/apis/authorization.k8s.io/v1/subjectaccessreviews", json=review).json()["status"]["allowed"]
    values = json.loads(cluster.helm("get values pilotfish --output json"))
    assert values == {**VALUES, "image": {"tag": "current"}, "platform": {"enabled": True, "replicas": 1}}

    cluster.namespace("after")  # not among fleet.namespaces
    cluster.apply(*deployment("game", IDLE), namespace="after")
    cluster.rolled_out("after", "game")
    (game,) = node.pods("after", "game-")
    output(
        game,
        "app",
        "python",
        "-c",
        "import pilotfish; one = pilotfish.Sidecar(); one.kv.put('turn', '1'); one.persona('bard').remember('A song')",
    )
    assert served_by(call(game, "get", "http://api.before/"))
