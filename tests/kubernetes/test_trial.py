"""The trial profile, with an index and a change webhook whose secret is in a Secret."""

import base64
import json

import pytest

from tests.kubernetes.manifests import IDLE, deployment, output, service

SECRET = "whsec_" + base64.b64encode(b"s" * 24).decode()
DATA = "/ns/pilotfish/sa/pilotfish-data"
DOCUMENTS = {
    "collections": {"players": {"indexes": ["score"]}},
    "webhooks": {"game": {"url": "http://receiver.trial.svc/events", "secret": "${GAME_SECRET}", "collections": ["players"]}},
}
VALUES = {
    "mtls": {"mode": "strict"},
    "injector": {"replicas": 1},
    "coordinator": {"enabled": True, "replicas": 1},
    "platform": {"enabled": True, "replicas": 1, "secretName": "webhooks", "config": {"documents": DOCUMENTS}},
}
RECEIVER = {"command": ["python", "-m", "tests.kubernetes.receiver", SECRET], "readinessProbe": {"tcpSocket": {"port": 8080}}}


@pytest.fixture(scope="module", autouse=True)
def release(cluster, install):
    cluster.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "pilotfish"}})
    cluster.kubectl(f"-n pilotfish create secret generic webhooks --from-literal=GAME_SECRET={SECRET}")
    (cluster.folder / "trial.json").write_text(json.dumps(VALUES))
    install("--values trial.json")
    cluster.namespace("trial")
    receiver = deployment("receiver", RECEIVER, annotations={"allow-callers": DATA})
    cluster.apply(*receiver, service("receiver", "receiver"), *deployment("game", IDLE), namespace="trial")
    cluster.rolled_out("trial", "receiver", "game")
    yield
    cluster.kubectl("-n pilotfish delete pvc --all --wait=false")


def run(node, statement, app="game"):
    (pod,) = node.pods("trial", f"{app}-")
    return output(pod, "app", "python", "-c", f"import pilotfish; sidecar = pilotfish.Sidecar(); {statement}").strip()


def test_a_change_is_indexed_and_posted_to_a_meshed_receiver(cluster, node):
    run(node, "sidecar.documents.document('players', 'ann').put({'score': 3})")
    (receiver,) = node.pods("trial", "receiver-")
    cluster.wait(lambda: receiver.log("app").endswith("}\n"), "the webhook")
    event = json.loads(receiver.log("app").splitlines()[-1])
    assert (event["type"], event["data"]["value"], event["caller"]) == ("document.changed", {"score": 3}, f"spiffe://cluster.local{DATA}")
    assert run(node, "print(*(one.id for one in sidecar.documents.query('players', {'score': {'gte': 1}})))") == "ann"


def test_a_scene_needs_no_configuration(node):
    assert (
        run(node, "scene = sidecar.scene('ambush'); scene.post('narrator', 'Snap'); print(*(one.data for one in scene.history()))")
        == "Snap"
    )


def test_pods_share_objects_without_redis(cluster, node):
    def is_shared():
        run(node, "sidecar.objects.namespace('cards').put('top', 'ace')")
        return run(node, "found = sidecar.objects.namespace('cards').get('top'); print(found and found.value)", "receiver") == "ace"

    cluster.wait(is_shared, "the other pod to read the object")
