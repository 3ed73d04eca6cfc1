"""Installs the chart's production values, by default with one pod of each kind, and with the stores and Secrets that they need."""

import json

from tests.across.containers.cluster import FULL, REPOSITORY, TIMEOUT, apply, await_rollouts, create_keyring, create_secret, pod, service
from tests.across.containers.shell import eventually, run
from tests.harness.access import token

STORES = ("postgres:17-alpine", "redis:7.4-alpine")
IDLE = {"image": FULL, "command": ["sleep", "infinity"]}
ROOM_SECRET = "s" * 32
DATABASE = "postgresql://app:secret@db.stores.svc"
SCHEMA = "CREATE TABLE messages (user_id bigint PRIMARY KEY, body text)"
OWN_VALUES = {
    "image": {"repository": REPOSITORY, "tag": "local"},
    "coordinator": {"tokens": [token("ops", "admin")]},
    "backup": {"schedule": "0 0 29 2 *"},
}
ONE_POD_EACH = {component: {"replicas": 1} for component in ("injector", "coordinator", "platform", "gateway")}


def postgres_container():
    variables = {"POSTGRES_USER": "app", "POSTGRES_PASSWORD": "secret", "POSTGRES_DB": "app"}
    return {
        "image": "postgres:17-alpine",
        "args": ["postgres", "-c", "max_prepared_transactions=100", "-c", "wal_level=logical"],
        "env": [{"name": name, "value": value} for name, value in variables.items()],
        "securityContext": {},
    }


def start_stores():
    run("kubectl create namespace stores")
    eventually("kubectl --namespace stores get serviceaccount default")
    reserved = {"resources": {"requests": {"cpu": "50m"}}}  # a BestEffort pod gets next to no CPU while a rollout fills the node
    apply("stores", pod("db", postgres_container() | reserved), service("db", 5432, 5432))
    apply("stores", pod("redis", {"image": "redis:7.4-alpine", "securityContext": {}, **reserved}), service("redis", 6379, 6379))
    eventually("kubectl --namespace stores exec db -- pg_isready --host 127.0.0.1")


def create_secrets(namespace="pilotfish", database="postgres"):
    create_keyring(namespace)
    create_secret("documents", namespace, url=f"{DATABASE}/{database}")
    create_secret("redis", namespace, url="redis://redis.stores.svc")
    create_secret("rooms", namespace, secret=ROOM_SECRET)
    create_secret("shards", namespace, password="secret")
    create_secret("pilotfish-backup", namespace, token="ops")


def install(values, name="pilotfish", database="postgres", chart="charts/pilotfish", is_small=True):
    """The release and its namespace have the same name. It does not wait for the pods."""
    run(f"""
        kubectl create namespace {name}
        cd $(mktemp --directory --tmpdir=/state/k8s)
        new="openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 365 -addext keyUsage=keyCertSign"
        $new -subj /CN=root -keyout ca.key -out ca.crt
        $new -subj /CN={name} -CA ca.crt -CAkey ca.key -keyout tls.key -out tls.crt
        kubectl --namespace {name} create secret generic pilotfish-ca --from-file=tls.crt --from-file=tls.key --from-file=ca.crt
    """)
    create_secrets(name, database)
    run("cat > /state/k8s/own.json", json.dumps(OWN_VALUES))
    run("cat > /state/k8s/size.json", json.dumps(ONE_POD_EACH if is_small else {}))
    files = f"{chart}/examples/production.yaml,/state/k8s/values.json,/state/k8s/own.json,/state/k8s/size.json,-"
    run(f"helm --namespace {name} install {name} {chart} --values {files}", json.dumps(values))


def create_tables():
    in_coordinator = "kubectl --namespace pilotfish exec -i pilotfish-coordinator-0 -- pilotfish"
    eventually(f"{in_coordinator} pod await")
    run(f"{in_coordinator} database init --schema /dev/stdin --config /etc/pilotfish/config/coordinator.yaml", SCHEMA)
    await_rollouts("pilotfish")


def upgrade(values):
    run(f"helm --namespace pilotfish upgrade pilotfish charts/pilotfish --reuse-values {TIMEOUT} --values -", json.dumps(values))
    await_rollouts("pilotfish")


def create_injected_namespace(name):
    run(f"kubectl create namespace {name} && kubectl label namespace {name} pilotfish.io/inject=enabled")
    eventually(f"kubectl --namespace {name} get serviceaccount default")


def printing(expression):
    """A Python program that prints the value of an expression about `sidecar`."""
    return f"from pilotfish import Sidecar\nwith Sidecar() as sidecar:\n    print({expression})"


def save_backup():
    """Run the coordinators' backup, and return its command and its log."""
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    apply("pilotfish", {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {"name": "pilotfish-backups"}, "spec": claim})
    job = json.loads(run("kubectl --namespace pilotfish create job save --from cronjob/pilotfish-backup --output json"))
    run(f"kubectl --namespace pilotfish wait job/save --for condition=complete {TIMEOUT}")
    (container,) = job["spec"]["template"]["spec"]["containers"]
    return " ".join(container["command"]), run("kubectl --namespace pilotfish logs job/save")
