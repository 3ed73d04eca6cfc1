"""A condition that names no level holds at every replica, and what is acknowledged as strong has a second copy."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from pilotfish import CompareFailed, OutcomeUnknown, Unavailable, Update
from tests.harness.documents.chart_roles import Platform
from tests.harness.documents.regions import DocumentRegions, impatiently
from tests.harness.wait import wait_until

CASTLE = Update().require("gold", at_least=500).increment("gold", -500).increment("castles")
NO_COPY = "a second replica must store the write"
COLLECTIONS = {"stock": {"consistency": "strong", "fallback": "causal"}, "relaxed": {"consistency": "eventual"}}


@pytest.fixture(scope="module")
def running_platform(tmp_path_factory):
    with Platform(tmp_path_factory.mktemp("platform"), ["eu"], 3, documents={"collections": COLLECTIONS}) as platform:
        yield platform


@pytest.fixture
def platform(running_platform):
    yield running_platform
    running_platform.heal()
    running_platform.wait_connected()


@pytest.mark.xdist_group("guarantees")
@pytest.mark.parametrize("collection", ["wallets", "relaxed"])
def test_gold_buys_one_castle_among_three_replicas(platform, collection):
    clients = [platform.client(name).documents for name in platform.stores]

    def buy(wallet):
        with suppress(CompareFailed):
            return wallet.update(CASTLE).consistency

    with ThreadPoolExecutor(len(clients)) as pool:
        for user in ("ann", "bob", "cyd"):
            wallets = [documents.document(collection, user) for documents in clients]
            wallets[0].update(Update().increment("gold", 500), if_absent=True)
            assert [level for level in pool.map(buy, wallets) if level] == ["strong"]


@pytest.mark.xdist_group("guarantees")
def test_replica_that_is_cut_off_acknowledges_only_what_needs_no_other(platform):
    sidecar = platform.client("eu-0", 1.0)
    documents = sidecar.documents
    scene = platform.client("eu-0").scene("duel")
    scene.post("ann", {"say": "En garde"})
    platform.cut()

    for refused in (
        lambda: documents.document("wallets", "dan").put({"gold": 500}, if_absent=True),
        lambda: documents.document("stock", "sword").put({"left": 1}, if_absent=True),
        lambda: documents.document("wallets", "eve", consistency="strong").put({"gold": 500}),
        lambda: sidecar.scene("duel").post("bob", {"say": "Never"}),
    ):
        with pytest.raises((Unavailable, OutcomeUnknown)):
            refused()

    patient = platform.client("eu-0")
    assert patient.documents.document("wallets", "fay").put({"gold": 500}).consistency == "causal"
    assert patient.documents.document("wallets", "gus", consistency="causal").put({"gold": 500}, if_absent=True).consistency == "causal"
    patient.persona("mira").add_message("ann/chat", "ann", "Hello", user="ann")

    wait_until(lambda: not any(peer["reachable"] for peer in platform.status("eu-0")["replicas"]), "the replica to notice")
    with pytest.raises(Unavailable, match=NO_COPY):
        impatiently(lambda: documents.document("wallets", "hal").put({"gold": 500}, if_absent=True))
    with pytest.raises(Unavailable, match=NO_COPY):
        impatiently(lambda: sidecar.scene("joust").post("bob", {"say": "Never"}))
    assert patient.documents.document("wallets", "hal").get() is None


def test_condition_needs_consensus_only_beside_a_second_replica(tmp_path):
    with DocumentRegions(tmp_path, "eu", drain={"delay": "0s"}) as region:
        documents = region.client("eu", None).documents
        assert documents.document("wallets", "ann").put({"gold": 1500}, if_absent=True).consistency == "causal"

        region.add("eu-2")
        region.start("eu-2")
        region.wait_connected()
        with pytest.raises(Unavailable, match=r"needs `consensus`.*unless the request names a weaker level"):
            region.client("eu", 3600).documents.document("wallets", "ann").update(CASTLE)  # at once, whatever the timeout
        assert "documents: with a second replica" in region.agents["eu"].get("/status")["refused_writes"][0]
        documents.document("wallets", "ann", consistency="causal").update(CASTLE)

        region.agents["eu-2"].stop()
        wait_until(lambda: not region.status("eu")["replicas"], "the second replica to retire")
        region.client("eu").documents.document("wallets", "ann").update(CASTLE)
        assert documents.document("wallets", "ann").get().value == {"gold": 500, "castles": 2}


@pytest.mark.slow
def test_replicas_that_retire_each_other_do_not_both_decide(tmp_path):
    with DocumentRegions(tmp_path, "eu", "eu-2", strong=True, documents={"retire_after": "4s"}) as region:
        wallet = region.client("eu", None).documents.document("wallets", "ann")
        region.client("eu").documents.document("wallets", "ann").put({"gold": 500}, if_absent=True)
        other = region.status("eu-2")["replica"]
        region.agents["eu-2"].kill()
        wait_until(lambda: not region.status("eu")["replicas"], "the silent replica to be retired")

        with pytest.raises(Unavailable, match=f"pilotfish documents retire {other}"):
            wallet.update(CASTLE)
        region.client("eu").documents.retire(other)
        region.client("eu").documents.document("wallets", "ann").update(CASTLE)
