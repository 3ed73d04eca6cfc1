"""Two clusters that the last release linked are upgraded one after the other, while a program with its SDK writes in each."""

import contextlib
import json
import subprocess
from collections import Counter

import pytest

from tests.across.kubernetes.contender import contender
from tests.across.kubernetes.control_plane import PREVIOUS_RELEASE, WAIT_S, ControlPlane
from tests.across.kubernetes.manifests import IDLE, deployment, results_of
from tests.across.kubernetes.node import Node
from tests.across.kubernetes.old_player import REGIONAL, REPLICATED
from tests.harness.cluster.mesh import KEY

pytestmark = [pytest.mark.timeout(2400)]
OLD_CHART = PREVIOUS_RELEASE / "charts" / "pilotfish"
OLD_PLAYER = [str(PREVIOUS_RELEASE / ".venv/bin/python"), "-m", "tests.across.kubernetes.old_player"]
KINDS = (*REGIONAL, *REPLICATED)
WAIT = f"--wait --timeout {4 * WAIT_S}s"


class Region:
    def __init__(self, name, cluster, node):
        self.name, self.cluster, self.node = name, cluster, node
        self.writes = []

    def options(self, coordinators):
        collections = {f"ledger-{name}": {"regions": [name]} for name in ("eu", "us")}
        values = {
            "region": self.name,
            "image": {"tag": "previous"},
            "mtls": {"mode": "strict"},
            "fleet": {"keyring": [KEY], "namespaces": ["tavern"]},
            "injector": {"replicas": 1},
            "coordinator": {"enabled": True, "replicas": coordinators},
            "platform": {"enabled": True, "replicas": 1, "config": {"documents": {"collections": collections}}},
            "gateway": {"enabled": True, "keysSecret": "pilotfish-keys", "service": {"type": "ClusterIP"}},
        }
        (self.cluster.folder / "old.json").write_text(json.dumps(values))
        return "--values old.json"

    def link(self, other):
        host = other.cluster.get("/api/v1/namespaces/pilotfish/services/pilotfish-gateway-link")["spec"]["clusterIP"]
        self.upgrade(OLD_CHART, f"gateway.gateways.{other.name}.address={host}:7960")

    def upgrade(self, chart, setting):
        self.cluster.helm(f"upgrade pilotfish {chart} --reuse-values {WAIT} --set {setting}")
        self.cluster.wait(lambda: len(self.node.pods("pilotfish", "pilotfish-injector")) == 1, "the old injector to end")

    def start_game(self, name, image):
        self.cluster.apply(*deployment(name, IDLE | {"image": image}), namespace="tavern")
        self.cluster.rolled_out("tavern", name)
        return self.game(name)

    def game(self, name):
        (pod,) = self.node.pods("tavern", f"{name}-")
        return pod

    def await_writes(self):
        """Wait until every kind of write has been acknowledged twice in a row."""
        start = len(self.writes)

        def is_served():
            latest = self.writes[start:][-2 * len(KINDS) :]
            return len(latest) == 2 * len(KINDS) and not any("error" in one for one in latest)

        try:
            self.cluster.wait(is_served, "writes")
        except AssertionError:
            pytest.fail(f"{self.name}: {self.writes[-len(KINDS) :]}")

    def missing(self, writes, kinds):
        acknowledged = [one for one in writes if "error" not in one and one["kind"] in kinds]
        game = self.game("old")
        process = game.execute("app", [*OLD_PLAYER, "missing", self.name], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        return json.loads(process.communicate(json.dumps(acknowledged))[0] or pytest.fail(game.log("app")))

    def await_success(self, player, *words):
        self.cluster.wait(lambda: "error" not in player.attempt(*words), f"{words} to succeed")


@pytest.fixture(scope="module")
def regions(cluster, node, install, tmp_path_factory):
    """In `eu`, the three voters run different versions for a while."""
    with ControlPlane(tmp_path_factory.mktemp("us"), 1) as second:
        second.start()
        with Node(second) as second_node:
            eu, us = both = Region("eu", cluster, node), Region("us", second, second_node)
            second.helm(f"install pilotfish {OLD_CHART} --create-namespace {us.options(coordinators=1)}")
            install(eu.options(coordinators=3), chart=OLD_CHART)
            for region, other in (both, both[::-1]):
                region.link(other)
                region.cluster.namespace("tavern")
                region.start_game("old", "app:previous")
            yield both
    cluster.kubectl("delete namespace tavern --wait=false")
    cluster.kubectl("-n pilotfish delete pvc --all --wait=false")


@pytest.fixture(scope="module")
def upgraded(regions):
    """Every kind of write works before, between and after the upgrades. Returns the new pods' players."""

    def await_writes():
        for region in regions:
            region.await_writes()

    with contextlib.ExitStack() as players:
        with contextlib.ExitStack() as writers:
            for region in regions:
                region.writes = writers.enter_context(results_of(region.game("old"), [*OLD_PLAYER, "write", region.name]))
            await_writes()
            for region in regions:
                region.upgrade("CHART", "image.tag=current")
                await_writes()
            ann, bob = (players.enter_context(contender(region.start_game("new", "app"))) for region in regions)
            for region, player in zip(regions, (ann, bob), strict=True):
                region.await_success(player, "lock", "global")
                player.call("unlock")
            await_writes()
        yield ann, bob


def test_no_write_fails_for_longer_than_the_sdk_retries(regions, upgraded):
    """A lock can expire while its region's only coordinator restarts."""
    for region in regions:
        print(region.name, Counter((one["kind"], "failed" if "error" in one else "acknowledged") for one in region.writes))
        assert [one for one in region.writes if "error" in one and not one["error"].startswith("LockLost")] == []


def test_no_acknowledged_write_is_lost(regions, upgraded):
    for region in regions:
        assert region.missing(region.writes, REGIONAL) == []
        for reader in regions:
            reader.cluster.wait(lambda reader=reader, region=region: not reader.missing(region.writes, REPLICATED), "replication")


def test_a_global_lock_excludes_the_other_region(upgraded):
    tokens = []
    for holder, other in (upgraded, upgraded[::-1]):
        tokens.append(holder.call("lock", "global"))
        assert other.attempt("lock", "global")["error"] == "Locked"
        holder.call("unlock")
    assert tokens[0] < tokens[1]


def test_an_item_from_before_the_upgrade_is_sold_once(regions, upgraded):
    for region in regions:
        item = next(one["text"] for one in region.writes if one["kind"] == "shop" and "error" not in one)
        for player in upgraded:
            player.send("buy", "shop", item)
        responses = [player.receive() for player in upgraded]
        assert sorted(response.get("error", "sold") for response in responses) == ["CompareFailed", "sold"], responses
        assert [player.call("left", "shop", item) for player in upgraded] == [0, 0]


def test_a_pod_that_keeps_its_old_sidecar_gets_strong_documents(regions, upgraded):
    _, bob = upgraded
    with contender(regions[0].game("old")) as old:
        old.call("stock", "shop", "shield", 1)
        bob.call("buy", "shop", "shield")
        assert old.attempt("buy", "shop", "shield")["error"] == "CompareFailed"
