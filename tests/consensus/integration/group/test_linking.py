"""Regions that ran on their own are linked with `adopt_groups`, as the Helm chart links them."""

import shutil

import pytest

from pilotfish import CompareFailed, Locked, Sidecar, SidecarError, Update
from tests.harness.command import pilotfish
from tests.harness.consensus.group import BOUND_S, TIMING
from tests.harness.consensus.regions import GLOBAL_PORT, GLOBAL_TIMING, WAN_PORT
from tests.harness.documents.regions import CONSENSUS_PORT, DocumentRegions, region_of
from tests.harness.wait import wait_until

SALE = Update().require("left", at_least=1).increment("left", -1)


class Regions(DocumentRegions):
    """Each agent starts without `hierarchy` and without other regions. `link` restarts it with them."""

    def __init__(self, directory, *names):
        super().__init__(directory, *names, documents={"collections": {"ledger": {"regions": ["eu"]}}})
        self.linked = {}
        self.adopts = True

    def config(self, name):
        config = super().config(name)
        host, regions = self.hosts[name], self.linked.get(name)
        voters = [one for one in self.hosts if region_of(one) == region_of(name) and not self.is_client(one)]
        consensus = config["consensus"] = {"bind": f"{host}:{CONSENSUS_PORT}", "timing": TIMING | {"replace_after": "5m"}}
        if self.is_client(name):
            consensus["role"] = "client"
        else:
            consensus |= {"data": str(self.directory / f"{name}-consensus"), "bootstrap": voters, "voters": len(voters)}
        if regions is not None:
            hierarchy = {"bind": f"{host}:{GLOBAL_PORT}", "timing": GLOBAL_TIMING, "regions": regions}
            consensus["hierarchy"] = hierarchy | {"adopt_groups": self.adopts}
        if not regions:
            config["cluster"].pop("wan", None)
        elif "wan" in config["cluster"]:
            config["cluster"]["wan"]["seeds"] = [f"{self.hosts[self.gateways[region]]}:{WAN_PORT}" for region in regions]
        return config

    def wait_connected(self):
        running = [agent for agent in self.agents.values() if agent.process.poll() is None]
        wait_until(lambda: all(agent.get("/consensus")["ready"] for agent in running), "regional leaders", BOUND_S)

    def link(self, regions, *names):
        for name in names:
            self.agents[name].stop()
            self.linked[name] = regions
            self.start(name)
            self.wait_connected()

    def globally(self, name):
        return self.agents[name].get("/consensus/regions")

    def wait_for_global_leader(self, *names):
        wait_until(lambda: all(self.globally(name)["ready"] for name in names), f"a leading region for {names}", BOUND_S)

    def global_client(self, name, timeout_s=30):
        return self.enter_context(Sidecar(self.api(name), scope="global", timeout_s=timeout_s))

    def order(self, name, action, region=""):
        path = f"/consensus/regions/{action}"
        wait_until(lambda: self.agents[name].call(path, {"region": region}, "POST")[0] == 200, f"{action} {region}", BOUND_S)

    def item(self, name, collection, timeout_s=30):
        return self.client(name, timeout_s).documents.document(collection, "sword", consistency="strong")


def eventually(call):
    """The result of a call that is repeated while a group elects its leader."""

    def attempt():
        try:
            return [call()]
        except CompareFailed:
            raise
        except SidecarError:
            return None

    return wait_until(attempt, "the call to succeed", BOUND_S)[0]


def assert_exclusive(holder, other):
    held = eventually(holder.lock("crown").acquire)
    with pytest.raises(Locked):
        other.lock("crown", wait_s=0).acquire()
    held.release()


@pytest.mark.slow
def test_linking_keeps_regional_state_and_strong_writes(tmp_path):
    with Regions(tmp_path, "eu", "eu-client", "us") as regions:
        eventually(lambda: regions.client("eu").kv.put("turn", "eu"))
        regions.link([], "eu", "eu-client", "us")
        eventually(lambda: regions.item("eu-client", "stock").put({"left": 1}))
        eventually(lambda: regions.item("eu", "ledger").put({"left": 2}))
        with pytest.raises(SidecarError, match="no leader"):
            regions.global_client("eu").kv.put("crown", "eu")

        regions.cut()
        regions.link(["eu", "us"], "eu", "us")
        regions.wait_for_global_leader("eu", "eu-client", "us")
        assert regions.client("eu-client").kv.get("turn").text == "eu"
        assert regions.client("us").kv.get("turn") is None
        assert_exclusive(regions.global_client("eu-client"), regions.global_client("us"))
        with pytest.raises(SidecarError, match="not in sync"):  # rather than "no such document"
            regions.item("us", "stock", timeout_s=2).get()

        regions.heal()
        assert eventually(regions.item("us", "stock").get).value == {"left": 1}
        regions.item("us", "stock").update(SALE)
        with pytest.raises(CompareFailed):
            regions.item("eu-client", "stock").update(SALE)

        regions.agents["us"].stop()
        wait_until(lambda: not regions.globally("eu")["ready"], "the global group to lose its majority", BOUND_S)
        regions.item("eu", "ledger").update(SALE)
        admin = regions.agents["eu"].addresses["admin"]
        saved = pilotfish("backup", "save", str(tmp_path / "eu.backup"), "--admin", admin)
        assert saved.returncode == 0 and "the latest global writes" in saved.stdout + saved.stderr
        assert "global state is unavailable" in pilotfish("doctor", "--admin", admin).stdout

        regions.link(None, "eu")
        assert eventually(lambda: regions.client("eu").kv.get("turn")).text == "eu"


@pytest.mark.slow
def test_a_region_joins_once_all_its_members_are_prepared(tmp_path):
    with Regions(tmp_path, "eu", "eu-1", "eu-2", "us") as regions:
        regions.link(["eu", "us"], "us", "eu", "eu-1")

        def is_waiting():
            if regions.agents["eu-2"].get("/consensus")["role"] == "leader":
                regions.agents["eu-2"].call("/consensus/transfer", {}, "POST")
            return any("waiting for eu-2" in regions.globally(name)["reason"] for name in ("eu", "eu-1"))

        wait_until(is_waiting, "the leader to wait for the last member", BOUND_S)
        assert not regions.globally("eu")["group_id"]
        regions.link(["eu", "us"], "eu-2")
        regions.wait_for_global_leader("eu", "eu-1", "eu-2", "us")


@pytest.mark.slow
def test_two_global_groups_stop_until_one_joins_the_other(tmp_path):
    everyone = ["ap", "eu", "sa", "us"]
    with Regions(tmp_path, *everyone) as regions:
        for pair in (["eu", "us"], ["ap", "sa"]):
            regions.link(pair, *pair)
        regions.wait_for_global_leader(*everyone)
        eventually(lambda: regions.global_client("eu").kv.put("king", "Ann"))

        regions.link(everyone, "ap")
        wait_until(lambda: all("another global group" in regions.globally(name)["reason"] for name in everyone), "both to stop", BOUND_S)
        for name in ("us", "sa"):
            with pytest.raises(SidecarError):
                regions.global_client(name, timeout_s=1).lock("crown", wait_s=0).acquire()

        for name in ("ap", "sa"):
            regions.order(name, "join")
        for name in ("ap", "sa"):
            regions.order("eu", "add", name)
        regions.wait_for_global_leader(*everyone)
        assert eventually(lambda: regions.global_client("sa").kv.get("king")).text == "Ann"
        assert_exclusive(regions.global_client("ap"), regions.global_client("us"))


@pytest.mark.slow
def test_a_third_region_waits_to_be_added_and_then_covers_a_loss(tmp_path):
    everyone = ["ap", "eu", "us"]
    with Regions(tmp_path, *everyone) as regions:
        regions.link(["eu", "us"], "eu", "us")
        regions.wait_for_global_leader("eu", "us")
        eventually(lambda: regions.item("eu", "stock").put({"left": 1}))
        regions.link(everyone, *everyone)
        wait_until(lambda: regions.globally("ap")["state"] == "joining", "ap to wait", BOUND_S)
        regions.order("us", "add", "ap")
        wait_until(lambda: {row["role"] for row in regions.globally("eu")["regions"]} == {"leader", "voter"}, "ap to vote", BOUND_S)

        regions.agents["us"].stop()
        assert eventually(regions.item("ap", "stock").get).value == {"left": 1}
        assert_exclusive(regions.global_client("ap"), regions.global_client("eu"))


@pytest.mark.slow
def test_hierarchy_does_not_replace_a_group_with_an_empty_one(tmp_path):
    with Regions(tmp_path, "eu") as regions:
        regions.agents["eu"].stop()
        regions.linked["eu"], regions.adopts = [], False
        with pytest.raises(AssertionError, match="group under another name; set it to true"):
            regions.start("eu")
        shutil.rmtree(tmp_path / "eu-consensus" / "main")
        assert regions.start("eu").get("/consensus")["group"] == "main-eu"
