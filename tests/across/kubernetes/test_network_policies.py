"""The chart's NetworkPolicies for optional parts. test_platform.py runs the rest of the chart under them."""

import json

import pytest

from tests.across.kubernetes.control_plane import WAIT_S
from tests.across.kubernetes.manifests import IDLE, deployment
from tests.harness.access import token
from tests.harness.cluster.mesh import KEY

VALUES = {
    "region": "eu",
    "injector": {"enabled": False},
    "coordinator": {
        "enabled": True,
        "replicas": 1,
        "persistence": {"enabled": False},
        "tokens": [token("ops", "admin")],
        "tls": {"secretName": "tls"},
    },
    "backup": {"enabled": True, "schedule": "0 0 29 2 *", "existingClaim": "backups", "tokenSecret": "backup", "caSecret": "tls"},
    "gateway": {
        "enabled": True,
        "keysSecret": "gateway-keys",
        "gateways": {"us": {"address": "us.pilotfish.svc:7960"}},
        "tunnels": {"chat": {"port": 7001, "region": "us"}},
        "tunnelsFrom": [{"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": "player"}}}],
    },
}
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
CONNECT = "import socket, sys; socket.create_connection((sys.argv[1], int(sys.argv[2])), 3)"


@pytest.fixture(scope="module", autouse=True)
def release(cluster, install):
    cluster.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "pilotfish"}})
    cluster.kubectl(f'-n pilotfish create secret generic gateway-keys --from-literal=keyring.json=["{KEY}"]')
    new = "openssl req -x509 -nodes -subj /CN=coordinator -keyout coordinator.key -out coordinator.crt"
    cluster.run(*f"{new} -addext subjectAltName=DNS:pilotfish-coordinator.pilotfish.svc".split())
    files = "--from-file=tls.crt=coordinator.crt --from-file=ca.crt=coordinator.crt --from-file=tls.key=coordinator.key"
    cluster.kubectl(f"-n pilotfish create secret generic tls {files}")
    cluster.kubectl("-n pilotfish create secret generic backup --from-literal=token=ops")
    cluster.apply(
        {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": CLAIM}, namespace="pilotfish"
    )
    cluster.apply(*deployment("player", IDLE), *deployment("outsider", IDLE))
    (cluster.folder / "policies.json").write_text(json.dumps(VALUES))
    install("--values policies.json")
    cluster.rolled_out("default", "player", "outsider")


def connects(pod, service, port):
    return pod.execute("app", ["python", "-c", CONNECT, f"{service}.pilotfish.svc", str(port)]).wait() == 0


def test_only_the_selected_pods_reach_a_tunnel(cluster, node):
    (player,), (outsider,) = node.pods("default", "player-"), node.pods("default", "outsider-")
    cluster.wait(lambda: connects(player, "pilotfish-gateway", 7001), "the tunnel's port")
    assert not connects(outsider, "pilotfish-gateway", 7001)


def test_only_the_backup_reaches_the_coordinators_api(cluster, node):
    cluster.kubectl("-n pilotfish create job save --from=cronjob/pilotfish-backup")
    cluster.kubectl(f"-n pilotfish wait --for=condition=complete job/save --timeout={WAIT_S}s")
    cluster.kubectl("-n pilotfish delete job/save")
    assert not connects(node.pods("default", "outsider-")[0], "pilotfish-coordinator", 15040)
