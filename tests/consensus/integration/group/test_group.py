"""Real consensus groups: bootstrap, elections, log recovery, growth and member replacement."""

import pytest

from tests.harness.command import pilotfish
from tests.harness.consensus.group import BOUND_S, Group
from tests.harness.wait import wait_until

pytestmark = pytest.mark.xdist_group("consensus")


def test_three_agents_bootstrap_and_survive_a_leader_kill() -> None:
    with Group("a", "b", "c") as group:
        first = group.leader()
        assert {group.status(name)["group_id"] for name in "abc"} == {group.status("a")["group_id"]}
        term = group.status(first)["term"]
        group.agents[first].kill()
        rest = [name for name in "abc" if name != first]
        second = group.leader(*rest)
        assert group.status(second)["term"] > term
        group.start(first)
        assert group.leader() == second
        assert group.status(first)["role"] == "voter"
        group.wait_for_applied(group.status(second)["commit"])


@pytest.mark.slow
def test_all_members_recover_from_their_logs() -> None:
    with Group("a", "b", "c") as group:
        group.leader()
        ids = {name: group.status(name)["member"] for name in "abc"}
        group_id = group.status("a")["group_id"]
        commit = max(group.status(name)["commit"] for name in "abc")
        for name in "abc":
            group.agents[name].kill()
        for name in "abc":
            group.start(name)
        leader = group.leader()
        assert {name: group.status(name)["member"] for name in "abc"} == ids
        assert group.status(leader)["group_id"] == group_id
        assert group.status(leader)["commit"] >= commit


@pytest.mark.slow
def test_wiped_agent_rejoins_as_a_new_voter() -> None:
    with Group("a", "b", "c") as group:
        leader = group.leader()
        lost = next(name for name in "abc" if name != leader)
        before = group.status(lost)["member"]
        group.agents[lost].kill()
        group.wipe(lost)
        group.start(lost)
        wait_until(lambda: group.status(lost)["member"] not in (0, before) and group.status(lost)["role"] == "voter", f"{lost}", BOUND_S)
        group.wait_for_voters("a", "b", "c")
        ids = {row["id"] for row in group.status(group.leader())["members"]}
        assert before not in ids and len(ids) == 3


@pytest.mark.slow
def test_group_grows_from_one_to_three_to_five() -> None:
    with Group("a", founders=("a",), consensus={"voters": 5}) as group:
        assert group.leader() == "a"
        for name in "bcde":
            group.hosts[name] = group.hosts["a"].rpartition(".")[0] + f".{100 + ord(name)}"
            group.start(name)
        group.wait_for_voters("a", "b", "c", "d", "e")
        assert {group.status(name)["group_id"] for name in "abcde"} == {group.status("a")["group_id"]}


@pytest.mark.slow
def test_the_founder_can_fail_as_soon_as_the_status_shows_three_voters() -> None:
    with Group("a", "b", "c", founders=("a",)) as group:

        def grown():
            rows = group.status("a")["members"]
            return sum(row["role"] in ("leader", "voter") and not row["pending_role"] for row in rows) == 3

        wait_until(grown, "three voters", BOUND_S, interval_s=0)  # joint consensus lasts only milliseconds
        group.agents["a"].kill()
        assert group.leader("b", "c") in ("b", "c")


@pytest.mark.slow
def test_a_voter_that_does_not_come_back_is_replaced_by_a_spare() -> None:
    with Group("a", "b", "c", "d", founders=("a", "b", "c"), consensus={"learners": 1}) as group:
        leader = group.leader()
        wait_until(lambda: group.status("d")["role"] == "learner", "the spare to hold the state", BOUND_S)
        gone = next(name for name in "abc" if name != leader)
        group.agents[gone].kill()
        group.wait_for_voters(*({"a", "b", "c", "d"} - {gone}))


@pytest.mark.slow
def test_agents_in_memory_come_back_as_new_members() -> None:
    with Group("a", "b", "c", consensus={"data": None, "memory": True}) as group:
        leader = group.leader()
        lost = next(name for name in "abc" if name != leader)
        before = group.status(lost)["member"]
        group.agents[lost].kill()
        group.start(lost)
        wait_until(lambda: group.status(lost)["member"] not in (0, before) and group.status(lost)["role"] == "voter", f"{lost}", BOUND_S)
        group.wait_for_voters("a", "b", "c")
        # A stopping member leaves the group before its log is lost.
        stopped = group.leader()
        assert group.agents[stopped].stop() == 0
        rest = [name for name in "abc" if name != stopped]
        group.leader(*rest)
        wait_until(lambda: stopped not in group.voters(group.leader()), "its place to be given up", BOUND_S)


@pytest.mark.slow
def test_bootstrap_expect_forms_one_group_from_the_first_names() -> None:
    with Group("a", "b", "c", "d", founders=("none",), consensus={"bootstrap_expect": 3}) as group:
        leader = group.leader("a", "b", "c")
        wait_until(lambda: group.status("d")["group_id"] == group.status(leader)["group_id"], "d to find the group", BOUND_S)
        assert group.voters(leader) == {"a", "b", "c"}


@pytest.mark.slow
def test_a_damaged_log_switches_consensus_off_and_nothing_else() -> None:
    with Group("a", "b", "c") as group:
        leader = group.leader()
        lost = next(name for name in "abc" if name != leader)
        group.agents[lost].kill()
        segment = sorted((group.folders / lost / "main" / "wal").glob("*.wal"))[0]
        content = bytearray(segment.read_bytes())
        content[40] ^= 0xFF
        segment.write_bytes(content)
        agent = group.start(lost)
        status = group.status(lost)
        wait_until(lambda: group.status(lost)["state"] == "off", "it to say so", BOUND_S)
        status = group.status(lost)
        assert "offset" in status["reason"] and "expected" in status["reason"]
        assert agent.get("/healthz")["status"] == "ok"
        said = pilotfish("doctor", "--admin", "{}:{}".format(*agent.admin))
        assert said.returncode == 1 and "is not participating in consensus" in said.stdout
        assert group.leader(*(name for name in "abc" if name != lost))
