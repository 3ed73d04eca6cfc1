"""Test workloads, and calls from inside their pods."""

import contextlib
import json
import subprocess
import threading
from pathlib import Path

from tests.harness.programs import require_program
from tests.harness.wait import wait_until

WORKLOAD = ["python", "-m", "tests.harness.kubernetes.workload"]
IDLE = {"command": ["sleep", "infinity"]}
SERVER = {
    "command": [*WORKLOAD, "serve"],
    "env": [{"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
    "readinessProbe": {"httpGet": {"path": "/ready", "port": 8080}, "timeoutSeconds": 10},
}


def postgres():
    programs = Path(require_program("initdb")).parent
    script = f"""{programs}/initdb --encoding=UTF8 --no-sync --username=postgres --auth=trust
        echo 'host all all all trust' >> $PGDATA/pg_hba.conf
        exec {programs}/postgres -h 0.0.0.0 -k $PGDATA -c dynamic_shared_memory_type=mmap -c wal_level=logical"""
    return {
        "command": ["sh", "-ec", script],
        "env": [{"name": "PGDATA", "value": "/var/lib/postgres/data"}],
        "securityContext": {"runAsUser": 65534},
        "volumeMounts": [{"name": "data", "mountPath": "/var/lib/postgres"}],
        "readinessProbe": {"tcpSocket": {"port": 5432}},
    }


def redis(*options):
    return {
        "command": [require_program("redis-server"), "--protected-mode", "no", "--dir", "/var/lib/redis", *options],
        "volumeMounts": [{"name": "data", "mountPath": "/var/lib/redis"}],
        "readinessProbe": {"tcpSocket": {"port": 6379}},
    }


def deployment(name, container):
    """A Deployment and its ServiceAccount."""
    metadata = {"labels": {"app": name}}
    volumes = [{"name": mount["name"], "emptyDir": {}} for mount in container.get("volumeMounts", ())]
    pod = {"serviceAccountName": name, "containers": [{"name": "app", "image": "app", **container}], "volumes": volumes}
    spec = {"selector": {"matchLabels": {"app": name}}, "template": {"metadata": metadata, "spec": pod}}
    return [
        {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name}},
        {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec},
    ]


def service(name, app, ports=((80, 8080), (9000, 9000)), **spec):
    spec |= {"selector": {"app": app}, "ports": [{"name": f"p{port}", "port": port, "targetPort": target} for port, target in ports]}
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name}, "spec": spec}


def output(pod, container, *command):
    process = pod.execute(container, command, stdout=subprocess.PIPE)
    text = process.communicate()[0]
    assert process.returncode == 0, pod.log(container)
    return text


def admin(pod, path):
    return json.loads(output(pod, "app", "curl", "-sf", f"http://127.0.0.1:15020{path}"))


def call(pod, kind, target, count=1):
    return [json.loads(line) for line in output(pod, "app", *WORKLOAD, kind, target, str(count)).splitlines()]


@contextlib.contextmanager
def results_of(pod, command):
    """Runs a command that prints JSON lines until its standard input closes."""
    process = pod.execute("app", command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    results = []

    def read():
        for line in process.stdout:
            results.append(json.loads(line))

    reader = threading.Thread(target=read)
    reader.start()
    try:
        yield wait_until(lambda: results, "the first call")
    finally:
        process.stdin.close()
        reader.join()
    assert process.wait() == 0, pod.log("app")
