"""The modules of this folder share one cluster. Each installs its own release."""

import json

import pytest

from tests.across.containers import cluster
from tests.across.containers.chart.kubernetes import CHART, IMAGE, helm, kubectl
from tests.across.containers.cluster import FULL, TIMEOUT
from tests.across.containers.shell import build


@pytest.fixture(scope="package", autouse=True)
def shared_cluster():
    build("full", "stores")
    with cluster.new_cluster("chart", FULL, "postgres:17-alpine", "redis:7.4-alpine"):
        yield


@pytest.fixture(scope="module")
def install(request):
    """Installs the chart with the given values. After the module, removes every release and workload."""

    def install(values, program="helm", chart=CHART):
        helm(f"install pilotfish {chart} --create-namespace --wait {TIMEOUT} --values -", program, json.dumps({"image": IMAGE, **values}))

    yield install
    cluster.save_logs(request.module.__name__.rpartition(".")[2])
    restarted = cluster.restart_counts()
    for release in helm("list --short").split():
        helm(f"uninstall {release} --no-hooks")
    namespaces = [name for name in kubectl("get namespaces --output name").split() if not name.startswith("namespace/kube-")]
    namespaces.remove("namespace/default")
    kubectl("delete deployments,replicasets,statefulsets --all --all-namespaces")
    kubectl(f"delete pods --all --all-namespaces --now {TIMEOUT}")  # or a namespace waits for half of their grace period
    kubectl(f"delete {' '.join(namespaces)} {TIMEOUT}")
    assert restarted == {}
