"""Total loss of every volume, recovered with the chart's Jobs as docs/operations/backup.md describes."""

import json
import subprocess

import pytest

from tests.harness.access import token
from tests.kubernetes.control_plane import WAIT_S
from tests.kubernetes.manifests import IDLE, deployment, service

HOST = "game-0.game.games.svc"
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
STORAGE = {"existingClaim": "backups", "tokenSecret": "backup"}
APPLICATION = {
    **STORAGE,
    "name": "game",
    "namespace": "games",
    "address": f"https://{HOST}:15025",
    "caSecret": "game",
    "restore": {"pod": "game-0", "claim": "data-game-0", "config": "game", "secret": "game"},
}
VALUES = {
    "coordinator": {"enabled": True, "tokens": [token("ops", "admin")]},
    "injector": {"replicas": 1},
    "fleet": {"namespaces": ["games"]},
    "backup": {**STORAGE, "enabled": True, "schedule": "0 0 29 2 *", "applications": [APPLICATION]},
}
SIDECAR = {
    "cluster": {"name": "game", "bind": "0.0.0.0:7946", "keyring_file": "/etc/pilotfish-secret/keyring.json"},
    "consensus": {"data": "/var/lib/pilotfish/consensus", "voters": 1, "bootstrap": ["game-0.games"]},
    "documents": {"data": "/var/lib/pilotfish/documents"},
    "access": {
        "tokens": [token("ops", "admin")],
        "tls": {"admin": "0.0.0.0:15025", "certificate": "/etc/pilotfish-secret/ca.crt", "key": "/etc/pilotfish-secret/tls.key"},
    },
}


@pytest.fixture(scope="module", autouse=True)
def release(cluster, install):
    (cluster.folder / "backup.json").write_text(json.dumps(VALUES))
    cluster.namespace("games")
    install("--values backup.json")
    for namespace in ("pilotfish", "games"):
        cluster.kubectl(f"-n {namespace} create secret generic backup --from-literal=token=ops")
        claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": CLAIM}
        cluster.apply(claim, namespace=namespace)
    yield
    cluster.kubectl("delete statefulsets,jobs,pvc --all --all-namespaces --wait=false")
    cluster.kubectl("-n games delete services --all")


class StatefulSet:
    def __init__(self, cluster, node, namespace, name, port):
        self.cluster, self.node, self.namespace, self.name, self.port = cluster, node, namespace, name, port

    def kubectl(self, arguments):
        return self.cluster.kubectl(f"-n {self.namespace} {arguments}")

    def scale(self, replicas):
        self.kubectl(f"scale statefulset {self.name} --replicas {replicas}")
        self.cluster.wait(lambda: [pod.ready for pod in self.node.pods(self.namespace, self.name)] == [True] * replicas, "scaling")

    def request(self, method, path, body=None):
        pod = self.node.pods(self.namespace, self.name)[-1]
        command = ["curl", "-sf", "-X", method, "--oauth2-bearer", "ops", f"http://127.0.0.1:{self.port}/v1/{path}"]
        command += ["--json", json.dumps(body)] if body else []
        container = pod.spec["containers"][0]["name"]
        return json.loads(self.cluster.wait(lambda: pod.execute(container, command, stdout=subprocess.PIPE).communicate()[0], path))

    def finish(self, job, container):
        """Wait for a Job, delete it and return its log."""
        self.kubectl(f"wait --for=condition=complete job/{job} --timeout={WAIT_S}s")
        log = self.node.pods(self.namespace, job)[-1].log(container)
        self.kubectl(f"delete job/{job}")
        return log

    def save(self, cron_job):
        self.kubectl(f"create job save --from=cronjob/{cron_job}")
        return self.finish("save", "backup").rpartition("/")[2].partition(":")[0]

    def lose_and_restore(self, replicas, options):
        claims = [f"pvc/data-{self.name}-{number}" for number in range(replicas)]
        self.scale(0)
        self.kubectl(f"delete {' '.join(claims)}")
        self.scale(replicas)  # a new installation, with empty volumes
        self.scale(0)
        job = self.cluster.helm(f"template pilotfish CHART -f backup.json --set {options} -s templates/backup/restore.yaml")
        self.cluster.kubectl("create -f -", job)
        self.finish("pilotfish-restore", "restore")
        for claim in claims[1:]:
            self.kubectl(f"delete {claim}")
        self.scale(replicas)


def test_coordinators_recover_from_total_loss(cluster, node):
    coordinators = StatefulSet(cluster, node, "pilotfish", "pilotfish-coordinator", 15040)
    coordinators.request("PUT", "scaling/web", {"max_replicas": 9})
    file = coordinators.save("pilotfish-backup")
    coordinators.request("PUT", "scaling/web", {"max_replicas": 3})
    coordinators.lose_and_restore(3, f"backup.restoreFile={file}")
    assert coordinators.request("GET", "scaling/web")["policy"]["max_replicas"] == 9


def test_an_application_recovers_its_state_and_documents(cluster, node):
    cluster.run(*f"openssl req -x509 -nodes -subj /CN=game -addext subjectAltName=DNS:{HOST} -keyout game.key -out game.crt".split())
    cluster.kubectl("-n games create secret generic game --from-file=ca.crt=game.crt --from-file=tls.key=game.key")
    config = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "game"}, "data": {"pilotfish.yaml": json.dumps(SIDECAR)}}
    account, workload = deployment("game", IDLE, 0, {"config": "game", "secret": "game", "data-volume": "data", "stop-delay": "0s"})
    workload["spec"] |= {"serviceName": "game", "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": CLAIM}]}
    cluster.wait(lambda: cluster.admit("games")["spec"].get("initContainers"), "injection")
    cluster.apply(config, account, {**workload, "kind": "StatefulSet"}, service("game", "game", clusterIP="None"), namespace="games")
    game = StatefulSet(cluster, node, "games", "game", 15030)
    game.scale(1)
    game.request("PUT", "kv/turn", "saved")
    game.request("POST", "documents/scenes/tavern", {"operations": [{"op": "set", "path": ["title"], "value": "Inn"}]})
    file = game.save("pilotfish-backup-game")
    revision = game.request("PUT", "kv/turn", "lost")["revision"]
    game.lose_and_restore(1, f"backup.restoreFile={file},backup.restoreApplication=game")
    assert game.request("GET", "kv/turn") == "saved"
    assert game.request("GET", "documents/scenes/tavern")["value"] == {"title": "Inn"}
    assert game.request("PUT", "kv/turn", "new")["revision"] > revision


def test_the_trial_platform_recovers_its_documents(cluster, node):
    trial = "--set mtls.mode=permissive,platform.enabled=true,platform.replicas=2"
    cluster.helm(f"upgrade pilotfish CHART --reuse-values {trial}")
    data = StatefulSet(cluster, node, "pilotfish", "pilotfish-data", 15030)
    data.scale(2)
    data.request("POST", "documents/scenes/tavern", {"operations": [{"op": "set", "path": ["title"], "value": "Inn"}]})
    first = node.pods("pilotfish", "pilotfish-data-0")[0]
    stored = ["curl", "-sf", "-o/dev/null", "http://127.0.0.1:15030/v1/documents/scenes/tavern"]
    cluster.wait(lambda: first.execute("data", stored).wait() == 0, "replication")
    file = data.save("pilotfish-backup-platform")
    data.scale(0)
    data.kubectl("delete pvc/data-pilotfish-data-0 pvc/data-pilotfish-data-1")
    data.scale(2)
    data.scale(0)
    restore = f"--set backup.restoreFile={file},backup.restoreApplication=platform -s templates/backup/restore.yaml"
    cluster.kubectl("create -f -", cluster.helm(f"template pilotfish CHART -f backup.json {trial} {restore}"))
    for number in range(2):
        data.finish(f"pilotfish-restore-{number}", "restore")
    data.scale(2)
    assert data.request("GET", "documents/scenes/tavern")["value"] == {"title": "Inn"}
