"""The commands of the production page and of the guide to restricted namespaces. The tests share one cluster, and run in order."""

import json
from pathlib import Path

import pytest

from agent import __version__
from tests.across.containers import cluster
from tests.across.containers.cluster import FULL, REPOSITORY, RESTRICTED, SLIM, TIMEOUT, apply, await_rollouts, pod, service
from tests.across.containers.manual import commands, follow
from tests.across.containers.region import IDLE, SCHEMA, STORES, create_secrets, start_stores
from tests.across.containers.shell import attempt, build, eventually, run
from tests.harness.access import token
from tests.harness.tutorial import Step

PLAYER = Path(__file__).with_name("player.py").read_text()


def server(address):
    return {"image": SLIM, "command": ["python", "-m", "http.server", "8080", "--bind", address]}


def get(url):
    return f"python -c 'import urllib.request as http; print(http.urlopen(\"{url}\", timeout=20).status)'"


@pytest.fixture(scope="module")
def shell():
    build("full", "slim", "stores")
    run(f"docker tag {FULL} {REPOSITORY}:{__version__}")
    images = (FULL, f"{REPOSITORY}:{__version__}", SLIM, *STORES)
    with cluster.new_cluster("production", *images), cluster.terminal("production") as shell:
        shell.run(Step(f"cd /state/k8s && mkdir reader && cd reader && ln -s /src/charts charts && echo '{SCHEMA}' > schema.sql", ""))
        run("kubectl create namespace games && kubectl --namespace games create serviceaccount game")
        yield shell


def test_try_it(shell):
    follow(shell, "Try it")
    assert cluster.restart_counts() == {}
    run(f"helm --namespace pilotfish uninstall pilotfish --no-hooks && kubectl delete namespace pilotfish {TIMEOUT}")


def test_install_a_region(shell):
    """The page leaves the root CA, the other Secrets and the `helm install` line to its reader."""
    start_stores()
    run("kubectl create namespace pilotfish")
    root = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=root -addext keyUsage=keyCertSign"
    shell.run(Step(f"{root} -keyout ca.key -out ca.crt", ""))
    *create_ca, create_tables = commands("getting-started/production.md", "Install a region")
    for step in create_ca:
        shell.run(step)
    create_secrets()
    values = {
        "image": {"repository": REPOSITORY, "sidecar": SLIM},
        "coordinator": {"tokens": [token("ops", "admin")]},
        "backup": {"schedule": "0 0 29 2 *"},
    }
    run("cat > /state/k8s/reader/own.json", json.dumps(values))
    files = "--values charts/pilotfish/examples/production.yaml --values own.json"
    shell.run(Step(f"helm install pilotfish charts/pilotfish --namespace pilotfish {files}", ""))
    eventually("kubectl --namespace pilotfish exec pilotfish-coordinator-0 -- true")
    eventually("kubectl --namespace pilotfish exec pilotfish-coordinator-0 -- pilotfish pod await")
    shell.run(create_tables)
    await_rollouts("pilotfish")


def test_a_restricted_namespace_uses_the_platform_with_the_node_plugin(shell):
    follow(shell, "With the node plugin", "guides/pod-security.md")
    run(f"kubectl get namespace --selector {RESTRICTED} | grep games")
    apply("games", pod("game", IDLE, serviceAccountName="game"), pod("api", server("0.0.0.0")), service("api", 80, 8080))
    eventually("kubectl --namespace games exec -i game -c app -- python - 1 pilotfish-sql.pilotfish.svc", stdin=PLAYER)
    eventually(f"kubectl --namespace games exec game -c app -- {get('http://api/')}", "200")
    assert '"by": "cni"' in run("kubectl --namespace kube-system logs daemonset/pilotfish-node")
    assert_refuses_plaintext("api")


def test_a_pod_without_a_grant_cannot_write(shell):
    """The SDK is refused when it opens its session, which needs only read access."""
    write = "python -c \"import pilotfish; pilotfish.Sidecar().kv.put('turn', '1')\""
    assert "sa/default needs read access" in attempt(f"kubectl --namespace games exec api -c app -- {write}").stderr


def test_a_restricted_namespace_uses_the_platform_without_any_privilege(shell):
    follow(shell, "Without any privilege", "guides/pod-security.md")
    run(f"helm --namespace pilotfish upgrade pilotfish charts/pilotfish --reuse-values --wait {TIMEOUT} --set nodePlugin.enabled=false")
    eventually("! grep pilotfish /etc/cni/net.d/*")
    apply("games", pod("plain", IDLE, serviceAccountName="game"))
    apply("games", pod("local", server("127.0.0.1"), {"inbound-port": "8080"}), service("local", 80, 15006))
    eventually("kubectl --namespace games exec -i plain -c app -- python - 2 127.0.0.1:15432", stdin=PLAYER)
    for caller, name in (("plain", "api"), ("plain", "local"), ("game", "local")):
        eventually(f"kubectl --namespace games exec {caller} -c app -- {get(f'http://{name}/')}", "200")
    for name in ("api", "local"):
        assert_refuses_plaintext(name)


def assert_refuses_plaintext(name):
    address = run(f"kubectl --namespace games get service {name} --output jsonpath={{.spec.clusterIP}}")
    curl_errors = {52: "empty reply", 56: "connection reset"}
    assert attempt(f"curl --max-time 30 http://{address}/").returncode in curl_errors


@pytest.mark.parametrize("heading", ["Indexes and webhooks", "Link two clusters"])
def test_later_changes(shell, heading):
    """The other cluster does not exist, and this one must keep serving."""
    follow(shell, heading)
    await_rollouts("pilotfish")
    eventually("kubectl --namespace games exec -i plain -c app -- python - 3 127.0.0.1:15432", stdin=PLAYER)
    assert cluster.restart_counts() == {}
