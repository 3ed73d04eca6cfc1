"""Recovery from a failing pod, and from the loss of every volume as docs/operations/backup.md describes. The tests share one release."""

import json

import pytest

from tests.across.containers.chart.kubernetes import (
    CHART,
    IMAGE,
    await_injection,
    create_namespace,
    helm,
    kubectl,
    rolled_out,
    wait,
)
from tests.across.containers.chart.pods import IDLE, SERVER, deployment, names, pods, served_by, service
from tests.across.containers.cluster import TIMEOUT, apply
from tests.across.containers.shell import eventually, run
from tests.harness.access import token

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
    "image": IMAGE,
    "mtls": {"mode": "permissive"},  # for the coordinators' backups
    "coordinator": {
        "enabled": True,
        "tokens": [token("ops", "admin")],
        "recovery": {"namespaces": ["games"]},
        "config": {"coordinator": {"recovery": {"mode": "evict"}, "insights": {"interval": "500ms"}}},
    },
    "injector": {"replicas": 1, "agentConfig": {"insights": {"interval": "500ms"}}},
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
SET_TITLE = {"operations": [{"op": "set", "path": ["title"], "value": "Inn"}]}


@pytest.fixture(scope="module", autouse=True)
def release(install):
    create_namespace("games")
    install(VALUES)
    for namespace in ("pilotfish", "games"):
        kubectl(f"-n {namespace} create secret generic backup --from-literal=token=ops")
        apply(namespace, {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "backups"}, "spec": CLAIM})
    await_injection("games")


def create_restore_jobs(options):
    template = f"template pilotfish {CHART} --values - --set {options} -s templates/backup/restore.yaml"
    kubectl("create -f -", helm(template, stdin=json.dumps(VALUES)))


class StatefulSet:
    def __init__(self, namespace, name, port):
        self.namespace, self.name, self.port = namespace, name, port

    def kubectl(self, arguments):
        return kubectl(f"-n {self.namespace} {arguments}")

    def scale(self, replicas):
        self.kubectl(f"scale statefulset {self.name} --replicas {replicas}")
        wait(lambda: [pod.ready for pod in pods(self.namespace, self.name)] == [True] * replicas, f"{replicas} pods of {self.name}")

    def request(self, method, path, body=None):
        return pods(self.namespace, self.name)[-1].request(self.port, f"/v1/{path}", method, body, "ops")

    def finish(self, job):
        """Wait for a Job, delete it and return its log."""
        status = f"kubectl -n {self.namespace} get job {job} --output jsonpath='{{.status.conditions[*].type}}'"
        conditions = eventually(f"{status} | grep -E 'Complete|Failed'")
        log = self.kubectl(f"logs job/{job}")
        assert "Complete" in conditions, log
        self.kubectl(f"delete job/{job}")
        return log

    def save(self, cron_job):
        self.kubectl(f"create job save --from=cronjob/{cron_job}")
        return self.finish("save").rpartition("/")[2].partition(":")[0]

    def delete_claims(self, numbers):
        for number in numbers:
            self.kubectl(f"delete pvc/data-{self.name}-{number} {TIMEOUT}")

    def lose_volumes(self, replicas):
        """Leaves a new installation that has been stopped."""
        self.scale(0)
        self.delete_claims(range(replicas))
        self.scale(replicas)
        self.scale(0)

    def lose_and_restore(self, replicas, options):
        self.lose_volumes(replicas)
        create_restore_jobs(options)
        self.finish("pilotfish-restore")
        self.delete_claims(range(1, replicas))
        self.scale(replicas)


COORDINATORS = StatefulSet("pilotfish", "pilotfish-coordinator", 15040)


def budget(available):
    spec = {"minAvailable": available, "selector": {"matchLabels": {"app": "api"}}}
    return {"apiVersion": "policy/v1", "kind": "PodDisruptionBudget", "metadata": {"name": "api"}, "spec": spec}


def test_a_failing_pod_is_replaced_once_its_budget_allows():
    api = deployment("api", SERVER, 2, {"service": "api", "mode": "transparent", "inbound-port": "8080"})
    clients = (*deployment("web", IDLE, annotations={"service": "web"}), *deployment("plain", IDLE, annotations={"inject": "false"}))
    apply("games", service("api", "api"), budget(2), *api, *clients)
    rolled_out("games", "api", "web", "plain")
    (failing, healthy), (web,), (plain,) = (pods("games", prefix) for prefix in ("api-", "web-", "plain-"))

    def recoveries():
        return COORDINATORS.request("GET", "recoveries")

    with web.load("post", "http://api/") as results, plain.load("connect", "http://api/") as without_sidecar:
        for pod, used in ((healthy, 1), (failing, 20)):
            pod.request(15020, "/load", "POST", {"ai": 0.1, "metrics": {"pool": used, "pool_limit": 20}, "ttl": 300})
        wait(lambda: any("disruption budget" in row["reason"] for row in recoveries()), "the budget to block")
        apply("games", budget(1))
        wait(lambda: recoveries()[0]["phase"] == "done", "the replacement")
        wait(lambda: failing.name not in names(pods("games", "api-")), "the failing pod to end")
    assert served_by(results + without_sidecar) >= names([failing, healthy])
    assert healthy in pods("games", "api-")
    assert [(edge["caller"], edge["callee"]) for edge in COORDINATORS.request("GET", "insights")["map"]] == [("web", "api")]
    kubectl("-n games delete deployments --all")


def test_coordinators_recover_from_total_loss():
    COORDINATORS.request("PUT", "scaling/web", {"max_replicas": 9})
    file = COORDINATORS.save("pilotfish-backup")
    COORDINATORS.request("PUT", "scaling/web", {"max_replicas": 3})
    COORDINATORS.lose_and_restore(3, f"backup.restoreFile={file}")
    assert COORDINATORS.request("GET", "scaling/web")["policy"]["max_replicas"] == 9
    restored = pods("pilotfish", "pilotfish-coordinator-0")[0]
    assert restored.output("stat", "--format", "%a", "/var/lib/pilotfish/consensus/main/member.key") == "600\n"  # despite the fsGroup


def test_an_application_recovers_its_state_and_documents():
    key, certificate = "/state/k8s/game.key", "/state/k8s/game.crt"
    run(f"openssl req -x509 -nodes -subj /CN=game -addext subjectAltName=DNS:{HOST} -keyout {key} -out {certificate}")
    kubectl(f"-n games create secret generic game --from-file=ca.crt={certificate} --from-file=tls.key={key}")
    config = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "game"}, "data": {"pilotfish.yaml": json.dumps(SIDECAR)}}
    annotations = {"config": "game", "secret": "game", "data-volume": "data", "stop-delay": "0s", "exclude-inbound-ports": "15025"}
    account, workload = deployment("game", IDLE, 0, annotations, securityContext={"fsGroup": 2000})
    workload["spec"] |= {"serviceName": "game", "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": CLAIM}]}
    apply("games", config, account, {**workload, "kind": "StatefulSet"}, service("game", "game", clusterIP="None"))
    game = StatefulSet("games", "game", 15030)
    game.scale(1)
    game.request("PUT", "kv/turn", "saved")
    game.request("POST", "documents/scenes/tavern", SET_TITLE)
    file = game.save("pilotfish-backup-game")
    revision = game.request("PUT", "kv/turn", "lost")["revision"]
    game.lose_and_restore(1, f"backup.restoreFile={file},backup.restoreApplication=game")
    assert game.request("GET", "kv/turn") == "saved"
    assert game.request("GET", "documents/scenes/tavern")["value"] == {"title": "Inn"}
    assert game.request("PUT", "kv/turn", "new")["revision"] > revision


def test_the_trial_platform_recovers_its_documents():
    trial = "platform.enabled=true,platform.replicas=2"
    helm(f"upgrade pilotfish {CHART} --reuse-values --set {trial}")
    data = StatefulSet("pilotfish", "pilotfish-data", 15030)
    data.scale(2)
    data.request("POST", "documents/scenes/tavern", SET_TITLE)
    pods("pilotfish", "pilotfish-data-0")[0].request(data.port, "/v1/documents/scenes/tavern")  # the backup reads this replica
    file = data.save("pilotfish-backup-platform")
    data.lose_volumes(2)
    create_restore_jobs(f"{trial},backup.restoreFile={file},backup.restoreApplication=platform")
    for number in range(2):
        data.finish(f"pilotfish-restore-{number}")
    data.scale(2)
    assert data.request("GET", "documents/scenes/tavern")["value"] == {"title": "Inn"}
