"""The documented production values on two linked control planes, with fewer replicas. The tests share both releases."""

import contextlib
import json
import subprocess
from collections import Counter

import pytest

from tests.across.kubernetes.capture import capture
from tests.across.kubernetes.contender import contender
from tests.across.kubernetes.control_plane import WAIT_S, ControlPlane
from tests.across.kubernetes.manifests import IDLE, SERVER, admin, call, deployment, output, postgres, redis, results_of, service
from tests.across.kubernetes.node import Node
from tests.across.kubernetes.player import MARKER
from tests.harness.access import token
from tests.harness.agent import ROOT
from tests.harness.cluster.mesh import KEY
from tests.harness.net.namespace import run

PLAYER = ["python", "-m", "tests.across.kubernetes.player"]
ROLEPLAY = {"command": ["python", "-m", "agent.tools.demo.roleplay"]}
REGIONAL, REPLICATED = ("state", "objects", "sql"), ("persona", "room")
KINDS = (*REGIONAL, *REPLICATED, "roleplay", "browser", "tunnel")
GATEWAY = "spiffe://cluster.local/ns/pilotfish/sa/pilotfish-gateway"
SCHEMA = "CREATE TABLE messages (user_id bigint PRIMARY KEY, body text)"
L3_IP, L3_PORT = "10.96.0.200", 6380
"""One Redis for both regions, outside the mesh."""
COHERENCE_BOUND_S = 2 + 5
"""The defaults of `horizon` and `region_horizon`."""


class Region:
    def __init__(self, name, cluster, node):
        self.name, self.cluster, self.node = name, cluster, node

    def secret(self, name, **data):
        self.cluster.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": name}, "stringData": data}, namespace="pilotfish")

    def issue_ca(self, root):
        """A new intermediate under the shared root, made as the manual describes."""
        self.cluster.run(
            *f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -subj /CN={self.name}".split(),
            *f"-CA {root}.crt -CAkey {root}.key -addext keyUsage=keyCertSign -keyout mesh.key -out mesh.crt".split(),
        )
        files = {
            "tls.crt": self.cluster.folder / "mesh.crt",
            "tls.key": self.cluster.folder / "mesh.key",
            "ca.crt": root.with_suffix(".crt"),
        }
        self.secret("pilotfish-ca", **{name: path.read_text() for name, path in files.items()})

    def prepare(self, root):
        cluster = self.cluster
        cluster.apply({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "pilotfish"}})
        self.issue_ca(root)
        self.secret("pilotfish-keys", **{"keyring.json": json.dumps([KEY])})
        self.secret("documents", url="postgresql://postgres@db.stores.svc/template1")
        self.secret("redis", url="redis://redis.stores.svc")
        self.secret("redis-l3", url=f"redis://{L3_IP}:{L3_PORT}")
        self.secret("rooms", secret="s" * 32)
        self.secret("shards", password="unused")
        self.secret("pilotfish-backup", token="ops")
        values = {
            "region": self.name,
            "mtls": {"certificateLifetime": "90s"},
            "injector": {"replicas": 1},
            "coordinator": {"replicas": 1, "tokens": [token("ops", "admin")]},
            "platform": {"replicas": 2, "postgresSecret": "documents" if self.name == "eu" else "", "redisL3Secret": "redis-l3"},
            "database": {"config": {"shards": {"a": "postgresql://postgres@db.stores.svc/postgres"}}},
            "gateway": {"service": {"type": "ClusterIP"}, "exports": {"lobby": {"address": "lobby.games.svc:80"}}},
            "backup": {"schedule": "0 0 29 2 *"},
            "monitoring": {"monitors": False, "rules": False},  # their CRDs are not installed
        }
        (cluster.folder / "region.json").write_text(json.dumps(values))
        return f"--values {ROOT}/charts/pilotfish/examples/production.yaml --values region.json"

    def link(self, other):
        host = other.cluster.get("/api/v1/namespaces/pilotfish/services/pilotfish-gateway-link")["spec"]["clusterIP"]
        link = f"--set gateway.gateways.{other.name}.address={host}:7960"
        tunnel = f"--set gateway.tunnels.lobby.port=7001,gateway.tunnels.lobby.region={other.name}"
        self.cluster.helm(f"upgrade pilotfish CHART --reuse-values {link} {tunnel}")

    def deploy(self):
        cluster = self.cluster
        for namespace in ("stores", "games"):
            cluster.namespace(namespace)
        stores = [*deployment("db", postgres()), *deployment("redis", redis())]
        cluster.apply(*stores, service("db", "db", [(5432, 5432)]), service("redis", "redis", [(6379, 6379)]), namespace="stores")
        cluster.apply(*deployment("game", ROLEPLAY), *deployment("lobby", SERVER), service("lobby", "lobby"), namespace="games")

    def settle(self):
        self.cluster.rolled_out("stores", "db", "redis")
        self.cluster.rolled_out("games", "game", "lobby")
        self.cluster.rolled_out("pilotfish", "pilotfish-gateway", "pilotfish-gateway-1")
        for name in ("coordinator", "data"):
            self.cluster.kubectl(f"-n pilotfish rollout status statefulset/pilotfish-{name} --timeout={WAIT_S}s")

    def create_tables(self):
        (head,) = self.node.pods("pilotfish", "pilotfish-coordinator")
        (head.folder / "etc" / "schema.sql").write_text(SCHEMA)
        init = "pilotfish database init --buckets 2 --schema /etc/schema.sql --config /etc/pilotfish/config/coordinator.yaml"
        output(head, "coordinator", *init.split())

    @property
    def game(self):
        return self.node.pods("games", "game-")[-1]

    def missing(self, results, kinds):
        stored = [one for one in results if "error" not in one and one["kind"] in kinds]
        process = self.game.execute("app", [*PLAYER, "missing", ""], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        return json.loads(process.communicate(json.dumps(stored))[0] or pytest.fail(self.game.log("app")))


@pytest.fixture(scope="module")
def root(cluster):
    new = "openssl req -x509 -newkey rsa:2048 -nodes -days 60 -subj /CN=root -addext keyUsage=keyCertSign"
    cluster.run(*f"{new} -keyout root.key -out root.crt".split())
    return cluster.folder / "root"


def start_l3(cluster):
    cluster.kubectl("create namespace shared")
    server = redis("--port", str(L3_PORT)) | {"readinessProbe": {"tcpSocket": {"port": L3_PORT}}}
    cluster.apply(*deployment("l3", server), service("l3", "l3", [(L3_PORT, L3_PORT)], clusterIP=L3_IP), namespace="shared")


@pytest.fixture(scope="module")
def regions(cluster, node, install, root, tmp_path_factory):
    with ControlPlane(tmp_path_factory.mktemp("us"), 1) as second:
        second.start()
        with Node(second) as second_node:
            eu, us = both = Region("eu", cluster, node), Region("us", second, second_node)
            start_l3(cluster)
            second.helm(f"install pilotfish CHART {us.prepare(root)}")
            install(eu.prepare(root))
            for region, other in (both, both[::-1]):
                region.link(other)
                region.cluster.rolled_out("pilotfish", "pilotfish-injector")
                region.deploy()
            for region in both:
                region.settle()
                region.node.refresh("pilotfish", "pilotfish-gateway", "config")
                region.create_tables()
            yield both
    cluster.kubectl("delete namespaces games stores shared --wait=false")
    cluster.kubectl("-n pilotfish delete secret pilotfish-keys")
    cluster.kubectl("-n pilotfish delete pvc --all --wait=false")


def recover(region, results, kinds=KINDS):
    """Wait until three more writes of every kind have been acknowledged."""
    start = len(results)

    def counts():
        return Counter(one["kind"] for one in results[start:] if "error" not in one)

    try:
        region.cluster.wait(lambda: all(counts()[kind] >= 3 for kind in kinds), "writes")
    except AssertionError:
        pytest.fail(f"{region.name}: {[one for one in results[-len(KINDS) :] if 'error' in one]}")


def link_identities(gateway):
    status = json.loads(output(gateway, "gateway", "curl", "-sf", "http://127.0.0.1:15020/status"))
    return [link["identity"] for link in status["network"]["links"]]


@contextlib.contextmanager
def cut_link(one, other):
    """Both regions still reach L3."""
    a, b = (f"{region.cluster.pod_prefix}.0.0/16" for region in (one, other))
    rules = f"type filter hook forward priority -1\ntcp dport {L3_PORT} accept\ntcp sport {L3_PORT} accept\n"
    rules += f"ip saddr {a} ip daddr {b} drop\nip saddr {b} ip daddr {a} drop"
    run("nft", "-f", "-", stdin=f"table ip cut {{\nchain link {{\n{rules}\n}}\n}}\n")
    try:
        yield
    finally:
        run("nft", "delete", "table", "ip", "cut")


def test_network_policies_keep_others_out(regions):
    eu, _ = regions
    eu.cluster.apply(*deployment("outsider", IDLE))
    eu.cluster.rolled_out("default", "outsider")
    (outsider,), data = eu.node.pods("default", "outsider-"), eu.node.pods("pilotfish", "pilotfish-data")[0]
    assert outsider.execute("app", ["curl", "-s", "--connect-timeout", "2", f"http://{data.ip}:7948/"]).wait() == 28  # timed out
    with capture(MARKER.encode()) as packets:  # the capture does find plaintext
        call(outsider, "get", f"http://{data.ip}:15021/{MARKER}")
        eu.cluster.wait(lambda: len(packets) > 1, "the plaintext request")
    eu.cluster.kubectl("delete deployment outsider")


@pytest.fixture
def players(regions):
    """A player in each region, once both can reach the global group."""
    with contender(regions[0].game) as ann, contender(regions[1].game) as bob:
        for region, player in zip(regions, (ann, bob), strict=True):
            region.cluster.wait(lambda player=player: "error" not in player.attempt("stock", "shop", "torch", 1), "a strong write")
            region.cluster.wait(lambda player=player: "error" not in player.attempt("lock", "global"), "a global lock")
            player.call("unlock")
        yield ann, bob


def test_a_global_lock_excludes_the_other_region(players):
    tokens = []
    for holder, other in (players, players[::-1]):
        tokens.append(holder.call("lock", "global"))
        assert other.attempt("lock", "global")["error"] == "Locked"
        holder.call("unlock")
    assert tokens[0] < tokens[1]
    for player in players:  # regional locks stay separate
        player.call("lock", "local")


def test_the_last_item_is_sold_once(players):
    for number in range(6):
        item = f"sword-{number}"
        players[number % 2].call("stock", "shop", item, 1)
        for player in players:
            player.send("buy", "shop", item)
        responses = [player.receive() for player in players]
        assert sorted(response.get("error", "sold") for response in responses) == ["CompareFailed", "sold"], responses
        assert [player.call("left", "shop", item) for player in players] == [0, 0]


def test_a_cut_link_stops_global_locks_but_not_coherence(regions, players):
    """Without the link, no gossip carries the invalidation."""
    eu, us = regions
    ann, bob = players
    ann.call("put_object", "old")
    us.cluster.wait(lambda: bob.call("get_object")["layer"] == "l1", "a copy in the other region's memory")
    ann.call("lock", "global")
    with cut_link(eu, us):
        written = ann.call("put_object", "new")
        while (read := bob.call("get_object"))["value"] != "new":
            assert read["started"] < written + COHERENCE_BOUND_S, read
        print(f"the other region read the new object after {read['started'] - written:.3f} s")
        assert "error" in bob.attempt("lock", "global")
        bob.call("lock", "local")


def test_no_write_is_lost_or_readable_through_faults(regions, root):
    eu, us = regions
    with contextlib.ExitStack() as stack:
        packets = stack.enter_context(capture(MARKER.encode()))
        writes = {region: stack.enter_context(results_of(region.game, [*PLAYER, "write", ",".join(KINDS)])) for region in regions}

        def all_recover(kinds=KINDS):
            for region, results in writes.items():
                recover(region, results, kinds)

        all_recover()
        eu.node.pods("pilotfish", "pilotfish-gateway")[0].crash("gateway")
        all_recover()

        eu.cluster.kubectl("-n pilotfish rollout restart statefulset/pilotfish-data statefulset/pilotfish-coordinator")
        eu.cluster.kubectl("-n games rollout restart deployment/lobby")
        eu.settle()
        all_recover()

        eu.cluster.kubectl("-n pilotfish scale deployment/pilotfish-injector --replicas=0")
        eu.cluster.wait(lambda: not eu.node.pods("pilotfish", "pilotfish-injector"), "the injector to end")
        all_recover()
        eu.issue_ca(root)
        eu.cluster.kubectl("-n pilotfish scale deployment/pilotfish-injector --replicas=1")
        svid, signer = eu.game.folder / "volumes/pilotfish-data/identity/svid.pem", (eu.cluster.folder / "mesh.crt").read_text()
        eu.cluster.wait(lambda: signer in svid.read_text(), "a certificate from the new CA")
        all_recover()

        with cut_link(eu, us):
            all_recover([kind for kind in KINDS if kind != "tunnel"])
        all_recover()
    for region, results in writes.items():
        print(region.name, Counter((one["kind"], "failed" if "error" in one else "acknowledged") for one in results))
        assert region.missing(results, REGIONAL) == []
        for reader in regions:
            reader.cluster.wait(lambda reader=reader, results=results: not reader.missing(results, REPLICATED), "replication")
        assert admin(region.game, "/status")["identity"]["id"] == "spiffe://cluster.local/ns/games/sa/game"
        for gateway in region.node.pods("pilotfish", "pilotfish-gateway"):
            region.cluster.wait(lambda gateway=gateway: link_identities(gateway) == [GATEWAY], "a link authenticated by certificate")
    assert packets.pop("all") > 1000
    assert [flow for flow in packets if L3_PORT not in flow] == []
