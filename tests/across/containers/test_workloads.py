"""The Kubernetes page's installation, then the platform and pods that sidecars often break. The tests share a cluster, in order."""

import base64
import json
import re
from pathlib import Path

import pytest

from agent import __version__
from tests.across.containers import cluster
from tests.across.containers.cluster import REPOSITORY, RESTRICTED, SLIM, TIMEOUT, apply, await_rollouts, pod, service
from tests.across.containers.shell import build, eventually, run
from tests.harness.agent import ROOT
from tests.harness.tutorial import Step

RECEIVER = Path(__file__).with_name("receiver.py").read_text()
WEBHOOK_SECRET = "whsec_" + base64.b64encode(b"s" * 24).decode()
DATA_PODS = "/ns/pilotfish/sa/pilotfish-data"
DOCUMENTS = {
    "collections": {"players": {"indexes": ["score"]}},
    "webhooks": {"game": {"url": "http://receiver.games.svc/events", "secret": "${GAME_SECRET}", "collections": ["players"]}},
}
PLATFORM_VALUES = {
    "image": {"sidecar": SLIM},
    "mtls": {"mode": "strict"},
    "nodePlugin": {"enabled": True},
    "injector": {"replicas": 1},
    "coordinator": {"enabled": True, "replicas": 1},
    "fleet": {"namespaces": ["games"]},
    "platform": {"enabled": True, "replicas": 1, "secretName": "webhooks", "config": {"documents": DOCUMENTS}},
}
KUBECTL = "kubectl --namespace games"
CALL_API = "import urllib.request as http; print('api answered', http.urlopen('http://api/', timeout=60).status, flush=True)"


def python(script, *arguments):
    return {"image": SLIM, "command": ["python", "-u", "-c", script, *arguments]}


def job(name, container, annotations=None, **spec):
    """It fails for good if its first pod does."""
    template = pod(name, container, annotations, restartPolicy="Never", **spec)
    template = {"metadata": template["metadata"], "spec": template["spec"]}
    return {"apiVersion": "batch/v1", "kind": "Job", "metadata": {"name": name}, "spec": {"backoffLimit": 0, "template": template}}


def assert_completes(name):
    status = f"{KUBECTL} get job {name} --output jsonpath='{{.status.conditions[*].type}}'"
    assert "Complete" in eventually(f"{status} | grep -E 'Complete|Failed'"), run(f"{KUBECTL} logs job/{name} --all-containers")


def sdk(name, statement):
    return f'{KUBECTL} exec {name} -c app -- python -c "import pilotfish; sidecar = pilotfish.Sidecar(); {statement}"'


@pytest.fixture(scope="module", autouse=True)
def shell():
    build("full", "slim")
    run("docker tag python:3.14-slim-trixie python:3.15-slim")
    with cluster.new_cluster("workloads", SLIM, "python:3.15-slim"), cluster.terminal("workloads") as shell:
        yield shell


def test_the_pages_example_is_served_from_the_cache(shell):
    section = (ROOT / "docs/getting-started/kubernetes.md").read_text().partition("\n## Install\n")[2].partition("\n## ")[0]
    for command in "".join(re.findall(r"(?ms)^```sh\n(.*?)^```", section)).splitlines():
        if "logs deployment/web" in command:
            eventually(f"{command} | grep '^200 age [1-9]'")
        if not command.startswith("pilotfish "):  # the node runs it in a container, without the checkout
            shell.run(Step(command, ""))
    assert f"{REPOSITORY}:{__version__}" in run("kubectl --namespace shop get pods --output yaml")
    assert cluster.restart_counts() == {}
    run("kubectl delete namespace shop --wait=false")


@pytest.fixture(scope="module")
def games():
    """The platform with strict mTLS, and a restricted namespace with the server `api`, the webhook's `receiver` and an idle `game`."""
    cluster.create_secret("webhooks", GAME_SECRET=WEBHOOK_SECRET)
    upgrade = f"helm --namespace pilotfish upgrade pilotfish charts/pilotfish --reuse-values --wait {TIMEOUT} --values -"
    run(upgrade, json.dumps(PLATFORM_VALUES))
    run(f"kubectl create namespace games && kubectl label namespace games pilotfish.io/inject=enabled {RESTRICTED}")
    listens = {"readinessProbe": {"tcpSocket": {"port": 8080}, "timeoutSeconds": 10}}
    pods = (
        pod("api", {"image": SLIM, "command": ["python", "-m", "http.server", "8080"], **listens}),
        pod("receiver", python(RECEIVER, WEBHOOK_SECRET) | listens, {"allow-callers": DATA_PODS}),
        pod("game", {"image": SLIM, "command": ["sleep", "infinity"]}),
    )
    eventually(f"{KUBECTL} apply --filename -", stdin="\n".join(map(json.dumps, pods)))  # an old injector refuses them
    apply("games", service("api", 80, 8080), service("receiver", 80, 8080))
    run(f"{KUBECTL} wait pods --all --for condition=Ready {TIMEOUT}")
    await_rollouts("pilotfish")


def test_a_change_is_indexed_and_posted_to_a_meshed_receiver(games):
    eventually(sdk("game", "sidecar.documents.document('players', 'ann').put({'score': 3})"))
    event = json.loads(eventually(f"{KUBECTL} logs receiver -c app", "}\n").splitlines()[-1])
    assert (event["type"], event["data"]["value"]) == ("document.changed", {"score": 3})
    assert event["caller"] == f"spiffe://cluster.local{DATA_PODS}"
    eventually(sdk("game", "print(*(one.id for one in sidecar.documents.query('players', {'score': {'gte': 1}})))"), "ann")


def test_a_scene_needs_no_configuration(games):
    post = "scene = sidecar.scene('ambush'); scene.post('narrator', 'Snap'); print(*(one.data for one in scene.history()))"
    eventually(sdk("game", post), "Snap")


def test_pods_share_objects_without_redis(games):
    put = sdk("game", "sidecar.objects.namespace('cards').put('top', 'ace')")
    get = sdk("api", "print(sidecar.objects.namespace('cards').get('top').value)")
    eventually(f"{put} && {get}", "ace")


def test_a_jobs_first_requests_succeed_and_it_completes(games):
    """Neither container retries. The pod has its own user, and no token for the Kubernetes API."""
    init = {"name": "migrate", "securityContext": cluster.UNPRIVILEGED, **python(CALL_API)}
    security = {"runAsUser": 2000, "runAsGroup": 2000, "fsGroup": 2000}
    apply("games", job("native", python(CALL_API), initContainers=[init], automountServiceAccountToken=False, securityContext=security))
    assert_completes("native")


def test_a_job_with_a_classic_sidecar_completes(games):
    apply("games", job("classic", python(CALL_API), {"sidecar": "classic"}))
    assert_completes("classic")


def test_an_application_can_make_requests_while_it_stops(games):
    script = f"import signal; signal.pthread_sigmask(signal.SIG_BLOCK, [15]); print('running'); signal.sigwait([15]); {CALL_API}"
    apply("games", pod("stopping", python(script), terminationGracePeriodSeconds=120))
    eventually(f"{KUBECTL} logs stopping -c app", "running")
    assert "api answered 200" in run(f"{KUBECTL} delete pod stopping --wait=false && {KUBECTL} logs stopping -c app --follow")


def test_a_pod_starts_with_mtls_after_the_network_plugin_rewrites_its_configuration(games):
    (path,) = run("ls /etc/cni/net.d/*.conflist").split()
    config = json.loads(run(f"cat {path}"))
    assert config["plugins"].pop()["type"] == "pilotfish-cni"
    run(f"cat > /etc/cni/new && mv /etc/cni/new {path}", json.dumps(config))
    apply("games", job("rewritten", python(CALL_API)))
    assert_completes("rewritten")
    eventually(f"grep pilotfish-cni {path}")
    assert cluster.restart_counts() == {}


def test_pods_start_with_mtls_although_the_node_cannot_provide_the_cni_folder(games):
    """No folder can be created in /proc, as on a read-only root."""
    run("helm --namespace pilotfish upgrade pilotfish charts/pilotfish --reuse-values --set nodePlugin.binDir=/proc/cni")
    waiting = "{.items[*].status.containerStatuses[?(@.name=='chain')].state.waiting.reason}"
    eventually(f'kubectl --namespace kube-system get pods --output "jsonpath={waiting}"', "CreateContainerError")
    eventually("! grep pilotfish-cni /etc/cni/net.d/*")
    apply("games", job("unchained", python(CALL_API)))
    assert_completes("unchained")
