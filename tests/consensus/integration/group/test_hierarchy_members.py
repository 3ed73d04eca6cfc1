"""Global group membership: joining regions, disk loss and non-replica agents."""

import subprocess
from collections.abc import Iterator
from typing import Any

import pytest

from tests.harness.command import pilotfish
from tests.harness.consensus.group import BOUND_S, Client
from tests.harness.consensus.regions import GlobalClient, RegionGroups
from tests.harness.net.certificate_authority import Authority
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("hierarchy")
REGIONS = {"eu": ("a", "f"), "us": ("b",), "ap": ("c",)}


@pytest.fixture(scope="module")
def realm(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RegionGroups]:
    """`ap` awaits admission, and `f` is a non-replica agent in `eu`. All agents authenticate with certificates."""
    authority, folder = Authority(), tmp_path_factory.mktemp("certificates")

    def secured(name: str) -> dict[str, Any]:
        files = authority.write(folder / name, f"spiffe://fish.test/agent/{name}")
        paths = {"certificate": files.certificate, "key": files.key, "authorities": files.authorities}
        return {"tls": {**paths, "trust_domain": "fish.test", "paths": ["/agent"]}}

    with RegionGroups(REGIONS, founders=("eu", "us"), secured=secured, own={"f": {"role": "client", "data": None}}) as realm:
        realm.leading("a", "b", "f")
        yield realm


def let_in(realm: RegionGroups) -> None:
    def accepted() -> bool:
        status, body = realm.agents["b"].call("/consensus/regions/add", {"region": "ap"}, "POST")
        assert status in (200, 409), body
        return status == 200

    wait_until(accepted, "ap to be seen, and let in", BOUND_S)
    wait_until(lambda: realm.globally("c")["state"] == "member" and realm.globally("c")["ready"], "ap to be a member", BOUND_S)
    wait_until(lambda: _voters(realm) == {"ap", "eu", "us"}, "ap to vote", BOUND_S)


def _voters(realm: RegionGroups) -> set[str]:
    rows = realm.globally("a")["regions"]
    return {row["region"] for row in rows if row["role"] in ("leader", "voter")}


@pytest.mark.slow
def test_a_region_joins_when_an_operator_lets_it_in(realm: RegionGroups) -> None:
    a, c = GlobalClient(realm, "a"), GlobalClient(realm, "c")
    assert a.put("k", "before") == 200
    wait_until(lambda: realm.globally("c")["state"] == "joining", "ap to wait", BOUND_S)
    assert _voters(realm) == {"eu", "us"}
    identities = {name: peer["identity"] for name, peer in realm.globally("a")["peers"].items()}
    assert identities["b.us"] == "spiffe://fish.test/agent/b"
    status, body, _ = c.request("GET", "/v1/kv/k", query="consistency=stale")
    assert (status, body["error"]) == (503, "not_ready")  # unknown state is not the same as a missing key
    assert c.request("PUT", "/v1/kv/k", b"x", query="timeout=300ms", Content_Type="application/octet-stream")[1]["applied"] == "no"
    let_in(realm)
    assert c.get("k") == "before"
    assert c.put("k", "by ap") == 200 and a.get("k") == "by ap"


def test_non_replica_queries_its_region_leader(realm: RegionGroups) -> None:
    a, f = GlobalClient(realm, "a"), GlobalClient(realm, "f")
    assert f.put("f", "1") == 200
    assert a.get("f") == f.get("f") == f.get("f", "max_staleness=60s") == "1"
    assert f.request("POST", "/v1/counters/f", b'{"add": 3}', Content_Type="application/json")[1]["value"] == 3
    assert realm.globally("f")["state"] == "client" and realm.globally("f")["leader_region"] == realm.leading("a", "b")


@pytest.mark.slow
def test_region_with_lost_disks_rejoins_as_a_new_member(realm: RegionGroups) -> None:
    if "ap" not in _voters(realm):
        let_in(realm)
    old = realm.globally("c")["member"]
    assert GlobalClient(realm, "a").put("k", "kept") == 200
    realm.kill("c")
    realm.wipe("c")
    realm.start("c")
    wait_until(lambda: realm.globally("c")["state"] == "joining", "the new ap to wait", BOUND_S)
    assert realm.globally("c")["member"] not in (0, old)
    assert GlobalClient(realm, "a").put("k", "without") == 200
    let_in(realm)
    assert GlobalClient(realm, "c").get("k") == "without"
    rows = [row for row in realm.globally("a")["regions"] if row["region"] == "ap"]
    assert [row["member"] for row in rows] == [realm.globally("c")["member"]]


@pytest.mark.slow
def test_recovered_region_keeps_its_state_as_a_new_member(realm: RegionGroups) -> None:
    if "ap" not in _voters(realm):
        let_in(realm)
    old = realm.globally("c")["member"]
    assert Client(realm, "c").put("own", "1") == 200 and GlobalClient(realm, "c").put("k", "wide") == 200
    realm.kill("c")
    done = pilotfish("consensus", "recover", str(realm.folders / "c" / "main-ap"), "--name", "c", "--yes")
    assert done.returncode == 0, done
    realm.start("c")
    wait_until(lambda: realm.globally("c")["member"] not in (0, old), "ap to be another member", BOUND_S)
    assert Client(realm, "c").get("own") == "1"
    let_in(realm)
    assert GlobalClient(realm, "c").get("k") == "wide"


@pytest.mark.slow
def test_global_group_recovers_from_permanent_quorum_loss() -> None:
    with RegionGroups({"ap": ("a",), "eu": ("b",), "us": ("c",)}) as realm:
        realm.leading()
        assert GlobalClient(realm, "a").put("k", "kept") == 200
        status, body = realm.agents["a"].call("/consensus/regions/recover", {}, "POST")
        assert status == 409 and b"a region leads" in body
        wait_until(lambda: GlobalClient(realm, "a").get("k", "consistency=stale") == "kept", "a copy here", BOUND_S)
        realm.kill("b", "c")

        def regions_said(name: str, *more: str) -> subprocess.CompletedProcess[str]:
            admin = realm.agents[name].addresses["admin"]
            return pilotfish("consensus", "regions", *more, "--admin", admin)

        wait_until(lambda: not realm.globally("a")["leader_region"], "nobody to lead", BOUND_S)
        said = regions_said("a", "recover")
        assert said.returncode == 1 and "would bootstrap a new global group with only ap" in said.stdout
        wait_until(lambda: regions_said("a", "recover", "--yes").returncode == 0, "the word to be taken", BOUND_S)
        assert wait_until(lambda: GlobalClient(realm, "a").get("k"), "the global state to be there", BOUND_S) == "kept"
        assert GlobalClient(realm, "a").put("k", "anew") == 200
        realm.start("b")  # it returns as a member of the old group, which has no quorum
        wait_until(lambda: regions_said("b", "join", "--yes").returncode == 0, "the other group to be seen", BOUND_S)

        def let_in_again() -> str | None:
            # Until gossip delivers eu's new identity, the command admits its defunct former member.
            realm.agents["a"].call("/consensus/regions/add", {"region": "eu"}, "POST")
            return GlobalClient(realm, "b").get("k")

        assert wait_until(let_in_again, "eu to have the state", BOUND_S) == "anew"
        assert {row["region"] for row in realm.globally("b")["regions"] if row["role"] in ("leader", "voter", "learner")} == {"ap", "eu"}
