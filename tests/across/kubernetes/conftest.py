"""One control plane for the whole run, in a network namespace without a route out. Run with `make test-kubernetes`."""

import pytest

from tests.across.kubernetes.control_plane import NODE_IPS, ControlPlane
from tests.across.kubernetes.node import Node
from tests.harness.net.namespace import own_network


@pytest.fixture(scope="session")
def cluster(tmp_path_factory):
    with own_network(*(f"{address}/32" for address in NODE_IPS)), ControlPlane(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.start()
        yield cluster


@pytest.fixture(scope="session", autouse=True)
def node(cluster):
    with Node(cluster) as node:
        yield node


@pytest.fixture(scope="module")
def install(cluster, node):
    """Installs the chart with the given options. After the module, removes it and every workload."""

    def install(options="", chart="CHART"):
        cluster.helm(f"install pilotfish {chart} --create-namespace --wait {options}")

    yield install
    cluster.kubectl("delete deployments,statefulsets --all --all-namespaces")
    cluster.helm("uninstall pilotfish --no-hooks")
    cluster.wait(lambda: not node.pods("pilotfish", ""), "the release's pods to end")
    cluster.kubectl("-n pilotfish delete secret pilotfish-identity-ca --ignore-not-found")
