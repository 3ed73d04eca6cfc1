"""The upgrade page's commands upgrade the last release's production values under traffic. The tests share one cluster, and run in order."""

import json
import os
from pathlib import Path

import pytest

from agent import __version__
from tests.across.containers import cluster, region
from tests.across.containers.cluster import FULL, REPOSITORY, UNPRIVILEGED, apply, await_rollouts, pod, service
from tests.across.containers.manual import follow
from tests.across.containers.region import IDLE, STORES, printing
from tests.across.containers.shell import WAIT_S, build, run
from tests.harness.wait import wait_until

RELEASE = "0.9.0"
PREVIOUS, CURRENT = f"{REPOSITORY}:previous", f"{REPOSITORY}:{__version__}"
TRAFFIC = Path(__file__).with_name("traffic.py").read_text()
OUTCOMES = "k8s/outcomes"
IN_GAME = "kubectl --namespace games exec -i deployment/game -c app -- python"
SENTENCE = "Remember me."
READ_AS_USER = """
import sys
from urllib.request import Request, urlopen
for listener in ("127.0.0.1:15031", "pilotfish-rooms.pilotfish.svc"):
    url = f"http://{listener}/v1/personas/innkeeper/messages?conversation=cleo/first"
    print(urlopen(Request(url, headers={"Authorization": f"Bearer {sys.argv[1]}"}), timeout=30).read())
"""


def deployment(name, arguments, container, **spec):
    """The application keeps the last release's image, and so its SDK."""
    program = {"name": "app", "image": PREVIOUS, "command": ["python", "-c", TRAFFIC, *arguments], "securityContext": UNPRIVILEGED}
    labels = {"app": name}
    template = {"metadata": {"labels": labels}, "spec": {"containers": [program | container], **spec}}
    workload = {"selector": {"matchLabels": labels}, "template": template}
    return {"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": workload}


def start_traffic():
    probe = {"readinessProbe": {"tcpSocket": {"port": 8080}, "periodSeconds": 2, "timeoutSeconds": 10}}
    apply("games", deployment("game", ["server"], probe, serviceAccountName="game"), service("game", 80, 8080))
    await_rollouts("games")
    run(f"install -d -m 777 /state/{OUTCOMES}")
    mount = {"volumeMounts": [{"name": "outcomes", "mountPath": "/outcomes"}]}
    volumes = [{"name": "outcomes", "hostPath": {"path": f"/state/{OUTCOMES}"}}]
    apply("games", deployment("player", ["client", "/outcomes"], mount, volumes=volumes))
    await_more_requests()


def outcomes():
    """The last piece of a file is empty, or still being written."""
    files = Path(os.environ["STATE"], OUTCOMES).iterdir()
    return [json.loads(line) for file in files for line in file.read_text().split("\n")[:-1]]


def await_more_requests():
    before = len(outcomes())
    wait_until(lambda: len(outcomes()) >= before + 10, "ten more requests", WAIT_S, interval_s=1)


def assert_no_request_has_failed():
    failures = [f"{one['began']} {one['move']}: {one['problem']}" for one in outcomes() if one["problem"]]
    assert not failures, "\n".join(failures)


def agent_images():
    pods = json.loads(run("kubectl get pods --all-namespaces --field-selector status.phase=Running --output json"))["items"]
    containers = [container for one in pods for kind in ("initContainers", "containers") for container in one["spec"].get(kind, ())]
    return {container["image"] for container in containers if container["name"] != "app"}


@pytest.fixture(scope="module")
def shell():
    build("full", "stores", f"release-{RELEASE}")
    run(f"docker tag registry.example/released:{RELEASE} {PREVIOUS} && docker tag {FULL} {CURRENT}")
    run(f"docker tag {FULL}-slim {CURRENT}-slim")
    with cluster.new_cluster("upgrade", PREVIOUS, CURRENT, f"{CURRENT}-slim", *STORES), cluster.terminal("upgrade") as shell:
        region.start_stores()
        region.create_injected_namespace("games")
        run("kubectl --namespace games create serviceaccount game")
        region.install({"image": {"tag": "previous"}}, chart=f"/state/release-{RELEASE}/charts/pilotfish", is_small=False)
        region.create_tables()
        start_traffic()
        yield shell
        run(f"cat /state/{OUTCOMES}/* > /state/log/upgrade/outcomes.jsonl")


@pytest.fixture(scope="module", autouse=True)
def user_token(shell):
    """Issued by the last release."""
    run(f"{IN_GAME} -", printing(f"sidecar.persona('innkeeper').add_message('cleo/first', 'cleo', {SENTENCE!r})"))
    return run(f"{IN_GAME} -", printing("sidecar.user_token('cleo', conversations={'innkeeper': 'write'}, ttl_s=3600)")).strip()


def test_the_pages_commands_upgrade_every_agent(shell):
    assert_no_request_has_failed()
    assert agent_images() == {PREVIOUS}
    follow(shell, "On Kubernetes", "operations/upgrading.md")
    wait_until(lambda: agent_images() == {CURRENT, f"{CURRENT}-slim"}, "the former pods to end", WAIT_S, interval_s=2)
    await_more_requests()
    assert cluster.restart_counts() == {}


def test_no_request_fails():
    run("kubectl --namespace games delete deployment player --cascade=foreground")
    assert_no_request_has_failed()


def test_every_move_is_stored_once():
    moves = sorted(one["move"] for one in outcomes())
    apply("games", pod("reader", IDLE | {"image": CURRENT, "env": [{"name": "TRAFFIC", "value": TRAFFIC}]}, serviceAccountName="game"))
    run(f"kubectl --namespace games wait pod/reader --for condition=Ready {cluster.TIMEOUT}")
    stored = json.loads(run("""kubectl --namespace games exec -i reader -c app -- sh -c 'python -c "$TRAFFIC" read'""", " ".join(moves)))
    parts = ("keys", "documents", "messages", "memories", "room", "rows")
    assert {part: sorted(found) for part, found in stored.items()} == dict.fromkeys(parts, moves)


def test_a_token_of_the_last_release_still_reads_its_chat(user_token):
    assert run(f"{IN_GAME} - {user_token}", READ_AS_USER).count(SENTENCE) == 2
    assert "ROOM_SECRET" not in run("kubectl --namespace games get secret pilotfish-sidecar --output jsonpath={.data}")


def test_the_upgraded_region_is_backed_up():
    command, log = region.save_backup()
    assert "--coordinator=https://" in command and "saved " in log
