"""Hierarchical consensus on real agents: a group and gossip cluster per region, linked by gateways into a global group."""

import http.client
import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from jsonschema import Draft202012Validator

from agent.app.reference import CATALOGUE, DOCUMENT, sample_names
from agent.consensus.state.endpoints import STATUS_FIELDS
from tests.harness.command import pilotfish
from tests.harness.consensus.group import BOUND_S, Client
from tests.harness.consensus.partitioned_group import MISSING
from tests.harness.consensus.regions import GlobalClient, PartitionedRegions, RegionGroups
from tests.harness.consensus.workload import Load
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("hierarchy")
THREE = {"eu": ("a",), "us": ("b",), "ap": ("c",)}


@pytest.fixture(scope="module")
def realm() -> Iterator[RegionGroups]:
    with RegionGroups(THREE) as realm:
        realm.leading()
        yield realm


def everywhere(realm: RegionGroups) -> list[GlobalClient]:
    return [GlobalClient(realm, name) for name in "abc"]


def test_global_writes_replicate_and_local_writes_stay_local(realm: RegionGroups) -> None:
    for number, client in enumerate(everywhere(realm)):
        assert client.put("k", f"from {client.name}") == 200
        for other in everywhere(realm):
            assert other.get("k") == f"from {client.name}"
        local = Client(realm, client.name)
        assert local.get("k") is None
        assert local.put("own", str(number)) == 200
    assert [Client(realm, name).get("own") for name in "abc"] == ["0", "1", "2"]
    assert [client.get("own") for client in everywhere(realm)] == [None] * 3


def test_replica_reads_honor_requested_freshness(realm: RegionGroups) -> None:
    a, _, c = everywhere(realm)
    assert a.put("fresh", "1") == 200
    assert c.get("fresh", "max_staleness=0s") == "1"  # zero staleness forces a confirmed read
    marks = realm.agents["c"].metric("pilotfish_global_noop_commands_total", group="main")
    wait_until(lambda: c.get("fresh", "max_staleness=2s") == "1", "the copy to be fresh enough", BOUND_S)
    wait_until(
        lambda: realm.agents["c"].metric("pilotfish_global_noop_commands_total", group="main") > marks + 2, "it to be kept fresh", BOUND_S
    )
    assert c.get("fresh", "consistency=lease") == "1"


def test_all_state_operations_work_globally(realm: RegionGroups) -> None:
    a, b, c = everywhere(realm)
    as_json = {"Content_Type": "application/json"}
    _, lease, _ = a.request("POST", "/v1/leases", b'{"ttl": "60s"}', **as_json)
    status, lock, _ = a.request("POST", "/v1/locks/l", json.dumps({"lease": lease["lease"]}).encode(), **as_json)
    assert status == 200
    status, held, _ = b.request("POST", "/v1/locks/l", b'{"ttl": "10s"}', **as_json)
    assert (status, held["error"], held["holder"]["token"]) == (409, "locked", lock["token"])
    assert Client(realm, "b").call("POST", "/v1/locks/l", b'{"ttl": "10s"}', Content_Type="application/json")[0] == 200
    assert a.request("DELETE", f"/v1/leases/{lease['lease']}")[0] == 200
    assert b.request("POST", "/v1/locks/l", b'{"ttl": "10s", "wait": "10s"}', **as_json)[0] == 200
    values = [one.request("POST", "/v1/counters/n", b'{"add": 2}', **as_json)[1]["value"] for one in (a, b, c)]
    assert values == [2, 4, 6] and a.request("GET", "/v1/counters/n")[1]["value"] == 6
    status, elected, _ = c.request("POST", "/v1/elections/e", b'{"ttl": "60s", "value": "c"}', **as_json)
    assert status == 200 and a.request("GET", "/v1/elections/e")[1]["leader"]["token"] == elected["token"]
    big = a.request("PUT", "/v1/kv/big", b"x" * 300_000, Content_Type="application/octet-stream")
    assert (big[0], big[1]["applied"]) == (413, "no")


def test_global_command_retried_in_another_region_runs_once(realm: RegionGroups) -> None:
    a, b, c = everywhere(realm)
    _, session, _ = a.request("POST", "/v1/sessions", b'{"ttl": "60s"}', Content_Type="application/json")
    again = {"Pilotfish_Session": str(session["session"]), "Pilotfish_Request": "1", "Content_Type": "application/json"}
    told = [one.request("POST", "/v1/counters/once", b'{"add": 1}', **again) for one in (a, b, c)]
    assert [body["value"] for _, body, _ in told] == [1, 1, 1]
    assert [fields["Pilotfish-Replayed"] for _, _, fields in told] == [None, "true", "true"]


def test_watch_sees_other_regions_and_resumes(realm: RegionGroups) -> None:
    a, b, _ = everywhere(realm)
    place = realm.places["b"]
    connection = http.client.HTTPConnection(*place, timeout=60)
    connection.request("GET", "/v1/watch?prefix=w/&scope=global")
    stream = connection.getresponse()
    revision = _next(stream)["revision"]
    assert a.put("w/1", "x") == 200
    assert _next(stream)["key"] == "w/1"
    connection.close()
    found = b.request("GET", "/v1/events", query=f"after={revision}&prefix=w/&wait=10s")[1]
    assert [event["key"] for event in found["events"]] == ["w/1"]


def _next(stream: http.client.HTTPResponse) -> Any:
    """The data of the next SSE event."""
    line = stream.readline()
    while not line.startswith(b"data: "):
        assert line, "the stream has ended"
        line = stream.readline()
    return json.loads(line[6:])


def test_every_agent_reports_global_status(realm: RegionGroups) -> None:
    leading = realm.leading()
    document = {"components": DOCUMENT["components"]}
    for name, region in (("a", "eu"), ("b", "us"), ("c", "ap")):
        found = realm.globally(name)
        schema = DOCUMENT["paths"]["/consensus/regions"]["get"]["responses"]["200"]["content"]["application/json"]["schema"]
        Draft202012Validator({**schema, **document}).validate(found)
        assert (found["region"], found["is_representative"], found["state"], found["leader_region"]) == (region, name, "member", leading)
        assert {row["region"]: row["connected"] for row in found["regions"]} == {"eu": True, "us": True, "ap": True}
        assert realm.status(name)["global"]["group_id"] == found["group_id"]
        assert realm.status(name)["group"] == f"main-{region}"
        status = json.loads(GlobalClient(realm, name).call("GET", "/v1/status?scope=global")[1])
        assert set(STATUS_FIELDS) <= status.keys()
        assert (status["leader_region"], status["role"]) == (leading, "leader" if region == leading else "voter")
    GlobalClient(realm, "a").get("k")
    text = realm.agents["a"].call("/metrics")[1].decode()
    there = {line.split("{")[0].split(" ")[0] for line in text.splitlines() if line.startswith("pilotfish_global_")}
    rare = {
        "pilotfish_global_proposals_failed",
        "pilotfish_global_refused",
        "pilotfish_global_reads_failed",
        "pilotfish_global_peers_refused",
    }
    for name in CATALOGUE:
        if name.startswith("pilotfish_global_") and name not in rare:
            assert set(sample_names(name)) <= there, name
    done = pilotfish("consensus", "regions", "--admin", realm.agents["b"].addresses["admin"])
    assert done.returncode == 0 and leading in done.stdout and "voter" in done.stdout, done


@pytest.mark.parametrize(
    ("path", "body", "status", "said"),
    [
        ("add", {"region": "us"}, 409, "a member already"),
        ("add", {"region": "mars"}, 409, "no agents of region 'mars'"),
        ("remove", {"region": "mars"}, 409, "not a member"),
        ("remove", {}, 400, "region: expected"),
        ("transfer", {"agent": "a"}, 400, "expected"),
    ],
)
def test_rejected_admin_commands_give_a_reason(realm: RegionGroups, path: str, body: Any, status: int, said: str) -> None:
    realm.leading()
    found = realm.agents["c"].call(f"/consensus/regions/{path}", body, "POST")
    assert found[0] == status and said in found[1].decode()


def test_operator_transfers_leadership_removes_and_adds_a_region(realm: RegionGroups) -> None:
    old = realm.leading()
    to, third = [region for region in THREE if region != old]
    asked = THREE[third][0]

    def led() -> bool:
        if realm.leading() == to:
            return True
        assert realm.agents[asked].call("/consensus/regions/transfer", {"region": to}, "POST")[0] == 200
        return False

    wait_until(led, f"{to} to lead", BOUND_S)
    a, b, c = everywhere(realm)
    assert realm.agents["a"].call("/consensus/regions/remove", {"region": third}, "POST")[0] == 200
    wait_until(lambda: len(realm.globally(THREE[to][0])["regions"]) >= 2 and "absent" in _roles(realm, to), f"{third} to be out", BOUND_S)
    assert GlobalClient(realm, THREE[old][0]).put("k", "without") == 200
    wait_until(lambda: realm.agents["a"].call("/consensus/regions/add", {"region": third}, "POST")[0] == 200, "an order", BOUND_S)
    wait_until(lambda: "absent" not in _roles(realm, to) and "learner" not in _roles(realm, to), f"{third} to be in", BOUND_S)
    assert GlobalClient(realm, asked).get("k") == "without"
    assert GlobalClient(realm, asked).put("k", "within") == 200
    assert [one.get("k") for one in (a, b, c)] == ["within"] * 3


def _roles(realm: RegionGroups, by: str) -> list[str]:
    return [row["role"] for row in realm.globally(THREE[by][0])["regions"]]


def judged(load: Load, tmp_path: Path) -> None:
    wrong = load.check_history()
    load.keep(tmp_path / "history")
    assert not wrong, f"{wrong}\nhistory: {tmp_path / 'history'}"


@pytest.mark.slow
def test_group_survives_killed_region_leaders_and_regions(tmp_path: Path) -> None:
    """A three-agent region keeps its identity when its leader is killed, and another region replaces a lost leading region.

    The history across all regions is linearizable, exactly-once and loses nothing.
    """
    regions = {"eu": ("a", "b", "c"), "us": ("d",), "ap": ("e",)}
    with RegionGroups(regions) as realm:
        realm.leading()
        with Load(realm.places, 3, clients=6, scope="global") as load:
            load.more(60)
            first = realm.globally("a")["is_representative"]
            member = realm.globally("a")["member"]
            realm.kill(first)
            load.more(40)
            rest = [name for name in "abc" if name != first]
            wait_until(lambda: realm.globally(rest[0])["is_representative"] in rest, "another to act for eu", BOUND_S)
            assert realm.globally(rest[0])["member"] == member
            realm.start(first)
            leading = realm.leading(*rest, "d", "e")
            gone = regions[leading]
            realm.kill(*gone)
            others = [name for region, names in regions.items() if region != leading for name in names if name in realm.running]
            wait_until(lambda: realm.leading(*others) != leading, f"another than {leading} to lead", BOUND_S)
            load.more(40)
            for name in gone:
                realm.start(name)
            load.more(40)
            realm.leading()
        judged(load, tmp_path)


@pytest.mark.slow
@pytest.mark.skipif(bool(MISSING), reason=MISSING or "-")
def test_partitioned_region_works_locally_and_catches_up(tmp_path: Path) -> None:
    with PartitionedRegions(THREE) as realm:
        leading = realm.leading()
        alone = THREE[leading][0]
        a, b = (GlobalClient(realm, name) for name in "abc" if name != alone)
        lonely, local = GlobalClient(realm, alone), Client(realm, alone)
        assert lonely.put("k", "before") == 200 and a.get("k") == "before"
        with Load(realm.places, 5, clients=3, scope="global") as load:
            load.more(20)
            realm.cut_off(leading)
            assert local.put("own", "1") == 200 and local.get("own") == "1"
            wait_until(lambda: not realm.globally(alone)["ready"], f"{leading} to know that it is alone", BOUND_S)
            wait_until(lambda: a.put("k", "after") == 200, "the rest to go on", BOUND_S)

            def refused() -> bool:
                status, body, _ = lonely.request("PUT", "/v1/kv/k", b"never", Content_Type="application/octet-stream")
                assert status >= 500, (status, body)
                return (status, body["error"], body["applied"]) == (503, "no_leader", "no")

            wait_until(refused, "global writes to be refused at once", BOUND_S)
            assert lonely.request("GET", "/v1/kv/k")[0] == 503
            wait_until(lambda: b'"lasting":true' in local.call("GET", "/v1/kv/k?scope=global")[1], "SDKs to be told not to retry", BOUND_S)
            assert local.put("own", "2") == 200 and local.get("own") == "2"
            assert lonely.get("k", "max_staleness=60s") == "before"
            status, body, _ = lonely.request("GET", "/v1/kv/k", query="max_staleness=100ms")
            assert (status, body["error"]) == (503, "too_stale")
            load.more(10)
            realm.heal()
            wait_until(lambda: lonely.get("k", "max_staleness=1s") == "after", "the copy to be fresh again", BOUND_S)
            assert lonely.put("k", "together") == 200
            load.more(20)
        assert b.get("k") == "together"
        judged(load, tmp_path)
