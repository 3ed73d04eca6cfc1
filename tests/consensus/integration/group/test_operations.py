"""Consensus status and admin commands, with responses checked against the documentation."""

import json
from collections.abc import Iterator
from typing import Any

import pytest
from jsonschema import Draft202012Validator

from agent.app.reference import CATALOGUE, DOCUMENT, sample_names
from tests.harness.agent import AgentProcess
from tests.harness.command import pilotfish
from tests.harness.consensus.group import BOUND_S, TIMING, Client, Group
from tests.harness.state.group import state_json
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("consensus")


@pytest.fixture(scope="module")
def group() -> Iterator[Group]:
    stable = {"timing": {**TIMING, "election": "3s", "replace_after": "5m"}}  # a brief stall must not change the leader
    with Group("a", "b", "c", "d", founders=("a", "b", "c"), own={"d": {"role": "client", "data": None}}, consensus=stable) as group:
        group.leader("a", "b", "c")
        yield group


def call(agent: AgentProcess, method: str, path: str, body: Any, expected: int) -> Any:
    status, got = agent.call(path, body, method.upper())
    assert status == expected, got
    schema = DOCUMENT["paths"][path][method]["responses"][str(status)]["content"]["application/json"]["schema"]
    value = json.loads(got)
    Draft202012Validator({**schema, "components": DOCUMENT["components"]}).validate(value)
    return value


def test_every_agent_reports_group_status(group: Group) -> None:
    leader = group.leader("a", "b", "c")
    for name in "abc":
        found = call(group.agents[name], "get", "/consensus", None, 200)
        assert found["state"] == "member" and found["leader_name"] == leader and found["ready"] and found["groups_seen"] == 1
        rows = call(group.agents[name], "get", "/consensus/members", None, 200)
        assert {row["name"]: row["role"] for row in rows if row["name"] != "d"} == {
            each: "leader" if each == leader else "voter" for each in "abc"
        }
    wait_until(lambda: group.status("d")["leader_name"] == leader, "the client to know", BOUND_S)
    found = call(group.agents["d"], "get", "/consensus", None, 200)
    assert found["state"] == "client" and found["role"] == "client"
    rows = call(group.agents["d"], "get", "/consensus/members", None, 200)
    assert {row["name"]: row["role"] for row in rows if row["name"] != "d"} == {
        each: "leader" if each == leader else "voter" for each in "abc"
    }
    said = pilotfish("doctor", "--admin", "{}:{}".format(*group.agents["d"].admin)).stdout
    assert "leader" not in said, "it has one, though it is no member"


def test_an_operator_hands_the_leadership_over_from_any_agent(group: Group) -> None:
    leader = group.leader("a", "b", "c")
    to = next(name for name in "abc" if name != leader)
    other = next(name for name in "abc" if name not in (leader, to))
    call(group.agents[other], "post", "/consensus/transfer", {"agent": to}, 200)
    wait_until(lambda: group.status(to)["role"] == "leader", f"{to} to lead", BOUND_S)
    group.leader("a", "b", "c")
    call(group.agents["d"], "post", "/consensus/transfer", {}, 200)
    wait_until(lambda: group.status(to)["role"] != "leader", f"{to} not to lead", BOUND_S)


@pytest.mark.parametrize(
    ("path", "body", "status", "said"),
    [
        ("add", {"agent": "nobody"}, 409, "not a live agent"),
        ("add", {"agent": "d"}, 409, "eligible to vote"),
        ("add", {"agent": "a"}, 409, "a voter already"),
        ("remove", {"agent": "nobody"}, 409, "not a member"),
        ("transfer", {"agent": "nobody"}, 409, "not a member"),
        ("remove", {}, 400, "agent: expected"),
        ("add", {"agnet": "a"}, 400, "expected"),
        ("add", [], 400, "expected"),
    ],
)
def test_rejected_admin_commands_give_a_reason(group: Group, path: str, body: Any, status: int, said: str) -> None:
    group.leader("a", "b", "c")
    assert said in call(group.agents["b"], "post", f"/consensus/{path}", body, status)["error"]


def test_a_snapshot_is_taken_on_demand_and_a_client_has_none(group: Group) -> None:
    index = call(group.agents["a"], "post", "/consensus/snapshot", {}, 200)["index"]
    assert group.status("a")["snapshot_index"] == index > 1
    assert "no state" in call(group.agents["d"], "post", "/consensus/snapshot", {}, 409)["error"]


def test_state_limits_apply_to_all_members(group: Group) -> None:
    before = call(group.agents["a"], "get", "/consensus/limits", None, 200)
    assert before["keys"] == 1_000_000
    assert call(group.agents["b"], "post", "/consensus/limits", {"keys": 2_000_000}, 200) == {**before, "keys": 2_000_000}
    for name in "abc":
        assert call(group.agents[name], "get", "/consensus/limits", None, 200)["keys"] == 2_000_000
    for wrong in ({"kyes": 1}, {"keys": -1}, {"keys": "many"}, []):
        assert "limit" in call(group.agents["a"], "post", "/consensus/limits", wrong, 400)["error"]
    assert "no state" in call(group.agents["d"], "get", "/consensus/limits", None, 409)["error"]


def test_removed_voter_is_readmitted_if_still_eligible(group: Group) -> None:
    leader = group.leader("a", "b", "c")
    out = next(name for name in "abc" if name != leader)
    changes = group.status(leader)["last_change"]
    call(group.agents[leader], "post", "/consensus/remove", {"agent": out}, 200)
    wait_until(lambda: group.status(leader)["last_change"] not in ("", changes), "the leader to do something", BOUND_S)
    group.wait_for_voters("a", "b", "c", by=group.leader("a", "b", "c"))


def test_disabled_consensus_error_explains_setup() -> None:
    with AgentProcess({}) as agent:
        for method, path in (("get", "/consensus"), ("get", "/consensus/members"), ("post", "/consensus/snapshot")):
            assert "consensus" in call(agent, method, path, {} if method == "post" else None, 404)["error"]


def command(*words: str) -> tuple[int, str]:
    done = pilotfish("consensus", *words)
    return done.returncode, done.stdout + done.stderr


def test_cli_shows_status_and_runs_admin_commands(group: Group) -> None:
    leader = group.leader("a", "b", "c")
    admin = ("--admin", "{}:{}".format(*group.agents["b"].admin))
    code, said = command("status", *admin)
    assert code == 0 and f"leader              {leader}" in said and "memory" not in said
    code, said = command("members", *admin)
    assert code == 0 and all(name in said for name in "abcd")
    code, said = command("members", *admin, "--json")
    assert {row["name"] for row in json.loads(said)} == set("abcd")
    to = next(name for name in "abc" if name != leader)
    assert command("transfer", to, *admin)[0] == 0
    wait_until(lambda: group.status(to)["role"] == "leader", f"{to} to lead", BOUND_S)
    code, said = command("remove", "nobody", *admin)
    assert code == 1 and "not a member" in said
    code, said = command("snapshot", *admin)
    assert code == 0 and "is on disk" in said


def test_all_consensus_metrics_are_exported(group: Group) -> None:
    group.leader("a", "b", "c")
    text = group.agents["a"].call("/metrics")[1].decode()
    samples = {line.split("{")[0].split(" ")[0] for line in text.splitlines() if not line.startswith("#")}
    sometimes = {
        "proposals_failed",
        "refused",
        "reads_failed",
        "peers_refused",
        "reads",
        "suspicions",
        "voters_to_lose",
        "member_impaired",
        "store_nearly_full",
    }
    for name in CATALOGUE:
        if name.startswith("pilotfish_consensus_") and name.removeprefix("pilotfish_consensus_") not in sometimes:
            assert set(sample_names(name)) <= samples, name
    assert group.agents["a"].metric("pilotfish_consensus_role", role="client") == 0
    assert group.agents["d"].metric("pilotfish_consensus_role", role="client") == 1


def token_of(group: Group, name: str, lock: str) -> int:
    """The first holder's fencing token."""
    found = state_json(group, name, "POST", f"/v1/locks/{lock}", {"ttl": "60s"})["token"]
    assert isinstance(found, int)
    return found


@pytest.mark.slow
def test_recovery_from_a_survivor_keeps_acknowledged_writes() -> None:
    with Group("a", "b", "c") as group:
        group.leader()
        for number in range(20):
            assert Client(group, "a").put(f"k{number}", str(number)) == 200
        group.wait_for_applied(max(group.status(name)["commit"] for name in "abc"))
        old, token = group.status("a")["group_id"], token_of(group, "a", "one")
        for name in "abc":
            group.agents[name].kill()
        for name in "bc":
            group.wipe(name)
        folder = str(group.folders / "a" / "main")
        code, said = command("recover", folder, "--name", "a")
        assert code == 1 and "--yes to apply" in said
        code, said = command("recover", folder, "--name", "a", "--yes")
        assert code == 0 and "done" in said, said
        group.start("a")
        assert group.leader("a") == "a"
        assert group.status("a")["group_id"] != old and token_of(group, "a", "other") > token + 1
        assert [Client(group, "a").get(f"k{number}") for number in range(20)] == [str(number) for number in range(20)]
        for name in "bc":
            group.start(name)
        group.wait_for_voters("a", "b", "c", by="a")
        assert Client(group, "c").get("k7") == "7"
        assert command("recover", str(group.folders), "--name", "a")[0] == 1
