"""With the production values, the role-play game works, and pods without grants get none of its data."""

import base64
import json
import os
from pathlib import Path

import pyrage
import pytest
import yaml

from tests.across.containers import region
from tests.across.containers.cluster import FULL, GAME, TIMEOUT, apply, new_cluster, pod, restart_counts
from tests.across.containers.game import GRANTS, IN_GAME, MANIFEST, deploy_game, play_on_the_page
from tests.across.containers.region import DATABASE, IDLE, ROOM_SECRET, STORES, printing
from tests.across.containers.shell import attempt, build, eventually, run

SENTENCE = "I buried the gold under the oak."
BACKUP_KEY = pyrage.x25519.Identity.generate()
UNGRANTED = "spiffe://cluster.local/ns/tavern/sa/default"
PODS = {"neighbour": "tavern", "lax": "tavern", "outsider": "shop"}
"""The namespaces of the pods without grants. The agent of `lax` allows everything, and no value names `shop`."""
IN_COORDINATOR = "kubectl --namespace pilotfish exec pilotfish-coordinator-0 --"
IN_DATA_POD = "kubectl --namespace pilotfish exec pilotfish-data-0 --"
REQUESTS = {
    "read": "sidecar.persona('innkeeper').history('ann/first')",
    "write": "sidecar.persona('innkeeper').add_message('ann/second', 'ann', 'Hello')",
    "document": "sidecar.documents.document('players', 'ann').put({'score': 1})",
    "user token": "sidecar.user_token('ann', conversations={'innkeeper': 'read'})",
    "room token": "sidecar.rooms.token('ann/room', 'read')",
}
POST = """
import http.client, sys
admin = http.client.HTTPConnection("127.0.0.1", 15020)
admin.request("POST", sys.argv[1], sys.argv[2], {"Content-Type": "application/json"})
response = admin.getresponse()
print(response.status, response.read().decode())
"""


def in_pod(name, container="app"):
    return f"kubectl --namespace {PODS[name]} exec -i {name} -c {container} --"


def start_pods_without_grants():
    injector = json.loads(run("kubectl --namespace pilotfish get configmap pilotfish-injector --output json"))
    config = yaml.safe_load(injector["data"]["agent.yaml"])
    config["access"]["anonymous"] = "admin"
    files = {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "lax"}, "data": {"pilotfish.yaml": yaml.safe_dump(config)}}
    apply("tavern", files, pod("lax", IDLE, {"config": "lax"}), pod("neighbour", IDLE))
    region.create_injected_namespace("shop")
    apply("shop", pod("outsider", IDLE))
    for name, namespace in PODS.items():
        run(f"kubectl --namespace {namespace} wait pod/{name} --for condition=Ready {TIMEOUT}")


@pytest.fixture(scope="module", autouse=True)
def _game():
    build("full", "game", "stores")
    with new_cluster("privacy", FULL, GAME, *STORES):
        region.start_stores()
        access = {"grants": GRANTS, "audit": {"requests": "all"}}
        region.install({"access": access, "backup": {"recipients": [str(BACKUP_KEY.to_public())]}})
        region.create_tables()
        deploy_game(MANIFEST, GAME)
        eventually(f"{IN_GAME} -", stdin=printing(f"sidecar.persona('innkeeper').add_message('ann/first', 'ann', {SENTENCE!r})"))
        start_pods_without_grants()
        yield


def test_the_game_works_in_a_terminal_and_on_its_page():
    eventually(f"{IN_GAME} -m pilotfish_roleplay.terminal Bob 'Good evening.'", "Innkeeper")
    play_on_the_page()
    assert restart_counts() == {}


@pytest.mark.parametrize("kind", REQUESTS)
def test_only_the_game_gets_chats_and_tokens(kind):
    program = printing(REQUESTS[kind])
    assert run(f"{IN_GAME} -", program).strip()
    for name in ("neighbour", "lax"):
        assert "AccessDenied" in attempt(f"{in_pod(name)} python -", program).stderr


def test_an_unnamed_namespace_has_no_api_and_needs_a_token_at_the_browser_listener():
    python = f"{in_pod('outsider')} python -"
    assert "AgentUnreachable" in attempt(python, printing(REQUESTS["read"])).stderr
    url = "http://pilotfish-rooms.pilotfish.svc/v1/personas/innkeeper/messages?conversation=ann/first"
    assert "HTTP Error 401" in attempt(python, f"import urllib.request; urllib.request.urlopen({url!r})").stderr


def test_pods_without_grants_cannot_write_state():
    write = printing("sidecar.kv.put('turn', 'ann')")
    assert "AccessDenied" in attempt(f"{in_pod('neighbour')} python -", write).stderr
    assert "AgentUnreachable" in attempt(f"{in_pod('outsider')} python -", write).stderr


@pytest.mark.parametrize(
    ("path", "body"),
    [
        ("/cache/purge", {"all": True}),
        ("/consensus/remove", {"member": "pilotfish-coordinator-0"}),
        ("/consensus/add", {"member": "neighbour.tavern"}),
        ("/cluster/remove", {"member": "pilotfish-coordinator-0"}),
    ],
    ids=["purge", "remove-voter", "add-voter", "remove-member"],
)
def test_pods_without_grants_cannot_purge_or_change_the_groups(path, body):
    for name in ("neighbour", "outsider"):
        assert run(f"{in_pod(name)} python - {path} '{json.dumps(body)}'", POST).split()[0] in ("401", "403")


def test_an_agent_without_the_keyring_cannot_join():
    seed = run("kubectl --namespace pilotfish get pod pilotfish-coordinator-0 --output jsonpath={.status.podIP}")
    cluster = {"name": "pilotfish", "bind": "0.0.0.0:7946", "seeds": [f"{seed}:7946"], "keys": [base64.b64encode(bytes(32)).decode()]}
    config = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "keyless"},
        "data": {"pilotfish.yaml": json.dumps({"cluster": cluster})},
    }
    apply("shop", config, pod("keyless", IDLE, {"config": "keyless"}))
    eventually("kubectl --namespace shop logs keyless -c pilotfish", "no member accepts this agent")
    members = run(f"{IN_COORDINATOR} pilotfish cluster members")
    assert "neighbour.tavern" in members and "keyless" not in members


def test_the_audit_names_the_callers():
    program = printing(REQUESTS["read"])
    assert SENTENCE in run(f"{IN_GAME} -", program)
    for name in ("neighbour", "lax"):
        attempt(f"{in_pod(name)} python -", program)
    eventually("kubectl --namespace tavern logs neighbour -c pilotfish | grep audit | grep denied", UNGRANTED)
    about_ann = f"{IN_DATA_POD} pilotfish audit user ann /var/lib/pilotfish/audit"
    eventually(f"{about_ann} | grep denied", UNGRANTED)
    eventually(f"{about_ann} | grep allowed", "/ns/tavern/sa/roleplay")


def test_only_named_namespaces_get_a_secret():
    secrets = json.loads(run("kubectl get secrets --all-namespaces --field-selector metadata.namespace!=pilotfish --output json"))
    copies = [(one["metadata"]["namespace"], sorted(one["data"])) for one in secrets["items"]]
    assert copies == [("tavern", ["REDIS_L2_URL", "keyring.json"])]


def test_only_data_pods_hold_the_room_secret_and_the_databases_password():
    show = "sh -c 'env; find /etc/pilotfish* -type f -exec cat {} +'"
    held = run(f"{IN_DATA_POD} {show}")
    assert ROOM_SECRET in held and DATABASE in held
    for name in PODS:
        held = run(f"{in_pod(name, 'pilotfish')} {show}")
        assert ROOM_SECRET not in held and DATABASE not in held


def test_the_sql_router_needs_the_password():
    connect = "import psycopg; psycopg.connect('postgresql://app:{}@pilotfish-sql.pilotfish.svc/app').execute('TABLE messages')"
    eventually(f"{in_pod('neighbour')} python -", stdin=connect.format("secret"))
    assert "password authentication failed" in attempt(f"{in_pod('neighbour')} python -", connect.format("wrong")).stderr


def test_the_backup_is_encrypted_on_its_way_and_on_its_volume():
    command, _ = region.save_backup()
    assert "--coordinator=https://" in command
    (file,) = Path(os.environ["STATE"]).glob("k8s/volumes/*/*.backup")
    assert pyrage.decrypt(file.read_bytes(), [BACKUP_KEY]).startswith(b"pilotfish-backup")
