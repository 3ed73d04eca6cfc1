"""Mode switches on real agents, by command, configuration and rules, under load and kill -9."""

import hashlib
import json
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from loadtest.consensus.modes import DistantGroup
from pilotfish import Sidecar
from tests.harness.command import pilotfish
from tests.harness.consensus.group import TIMING, Client, Group
from tests.harness.consensus.partitioned_group import FaultableGroup, broken
from tests.harness.consensus.workload import Load
from tests.harness.net.certificate_authority import Authority
from tests.harness.proxy.sidecars import SERVER, identity
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.xdist_group("consensus"), pytest.mark.timeout(300)]


def order(group: Group, name: str, mode: str, *, pinned: bool = True) -> tuple[int, Any]:
    status, body = group.agents[name].call("/consensus/mode", {"mode": mode, "pinned": pinned})
    return status, json.loads(body)


def everybody_orders(group: Group, mode: str) -> None:
    """Leaving a Byzantine epoch needs a quorum's consent."""
    answers = [order(group, name, mode) for name in group.running]
    assert {status for status, _ in answers} == {200}, answers
    assert answers[0][1]["approvals"]["needed"] == 3, answers


def keys_are_known(group: Group) -> None:
    def known() -> bool:
        rows = [group.agents[name].get("/consensus/mode")["keys"] for name in group.running]
        return all(row and all(row.values()) for row in rows)

    wait_until(known, "everybody's key in everybody's log")


def test_mode_switches_under_load_lose_and_duplicate_nothing(tmp_path: Path) -> None:
    with FaultableGroup("a", "b", "c", "d", consensus={"voters": 4, "snapshots": {"entries": 300}}) as group:
        group.leader()
        keys_are_known(group)
        with Load(group.places, 1) as load:
            load.more(60)
            assert order(group, group.leader(), "fast")[0] == 200
            group.wait_for_mode("fast")
            load.more(60)
            # The leader dies mid-switch: either the next leader ends the epoch or it continues.
            leader = group.leader()
            assert order(group, leader, "byzantine")[0] == 200
            group.kill(leader)
            others = [name for name in group.hosts if name != leader]
            group.leader(*others)
            if any(group.status(name)["mode"] != "byzantine" for name in others):
                wait_until(lambda: order(group, others[0], "byzantine")[0] in (200, 409), "an answer")
            group.wait_for_mode("byzantine", *others)
            load.more(60)
            group.start(leader)
            group.wait_for_mode("byzantine")
            # A member that alone suspects the primary names no leader until the next view, so they need not all agree.
            primary = wait_until(lambda: [name for name in group.hosts if group.status(name)["role"] == "leader"], "a primary")[0]
            group.kill(primary)
            load.more(60)
            group.start(primary)
            wait_until(lambda: group.status(primary)["ready"], "the old primary to be back")
            load.more(60)
            # All members have a byte-identical snapshot of the epoch's start; the absent one may have fetched it.
            wait_until(lambda: len({snapshot_of_the_epoch(group, name) for name in others}) == 1, "the same snapshot")
            assert snapshot_of_the_epoch(group, others[0])
            everybody_orders(group, "ordered")
            victim = next(name for name in group.hosts if name != group.leader())
            group.kill(victim)
            group.wait_for_mode("ordered", *(name for name in group.hosts if name != victim))
            load.more(60)
            group.start(victim)
            group.wait_for_mode("ordered")
            load.more(60)
        wrong = load.check_history()
        load.keep(tmp_path / "history")
        assert not wrong, f"{wrong}\nhistory: {tmp_path / 'history'}"
        assert load.answered > 400
        assert {group.status(name)["epoch"] for name in group.hosts} == {3}


def snapshot_of_the_epoch(group: Group, name: str) -> str:
    """The digest of the member's snapshot at the epoch's start; empty if it has none yet."""
    index = group.agents[name].get("/consensus/mode")["since_index"]
    found = list((group.folders / name / "main" / "wal").glob(f"{index:016x}-*.snap"))
    return hashlib.sha256(found[0].read_bytes()).hexdigest() if found else ""


@pytest.mark.slow
def test_one_member_cannot_end_a_byzantine_epoch() -> None:
    with FaultableGroup("a", "b", "c", "d", consensus={"voters": 4, "mode": "byzantine"}) as group:
        group.wait_for_mode("byzantine")
        clients = {name: Client(group, name) for name in "abcd"}
        assert {client.put(f"k-{name}", name) for name, client in clients.items()} == {200}
        for client in clients.values():
            assert [client.get(f"k-{name}") for name in "abcd"] == list("abcd")
        # One voter's operator wants it; the others' configuration does not.
        status, answer = order(group, "b", "fast")
        assert (status, answer["approvals"]["voters"], answer["approvals"]["needed"]) == (200, 1, 3)
        seen = group.agents["c"].get("/consensus/mode")
        assert (seen["mode"], seen["approvals"], seen["configured"]) == ("byzantine", None, "byzantine")
        # Membership is fixed, and all members snapshot at the same positions.
        for path, body, why in (
            ("/consensus/remove", {"agent": "d"}, "membership is fixed"),
            ("/consensus/snapshot", {}, "only at checkpoints"),
        ):
            status, told = group.agents["a"].call(path, body)
            assert status == 409 and why in told.decode(), (path, status, told)
        lines = group.agents["a"].call("/metrics")[1].decode().splitlines()
        for line in ('pilotfish_consensus_mode{group="main",mode="byzantine"} 1.0', 'pilotfish_consensus_epoch{group="main"} 1.0'):
            assert line in lines, [one for one in lines if "mode" in one or "epoch" in one]
        # The epoch resumes after all members restart.
        group.kill(*group.hosts)
        for name in group.hosts:
            group.start(name)
        group.wait_for_mode("byzantine")
        assert clients["c"].put("after", "all") == 200 and clients["d"].get("after") == "all"
        assert {group.status(name)["epoch"] for name in group.hosts} == {1}


def cli_says(group: Group, name: str, *words: str) -> tuple[int, str]:
    admin = "{}:{}".format(*group.agents[name].admin)
    ran = pilotfish("consensus", *words, "--admin", admin)
    return ran.returncode, ran.stdout + ran.stderr


@pytest.mark.slow
def test_invalid_modes_are_rejected_and_pinned_modes_stay() -> None:
    with Group("a", "b", "c") as group:
        leader = group.leader()
        follower = next(name for name in "abc" if name != leader)
        keys_are_known(group)
        code, said = cli_says(group, follower, "mode", "byzantine", "--pin")
        assert code == 1 and "3 voters" in said and "takes 4" in said
        code, said = cli_says(group, follower, "mode", "fast")
        assert code == 1 and "consensus.mode is ordered" in said and "--pin" in said
        code, said = cli_says(group, follower, "mode", "auto", "--pin")
        assert code == 1 and "--pin requires" in said
        code, said = cli_says(group, follower, "mode", "--unpin")
        assert code == 1 and "not pinned" in said
        code, said = cli_says(group, follower, "mode", "fast", "--pin")
        assert code == 0 and "started" in said
        group.wait_for_mode("fast")
        code, said = cli_says(group, follower, "mode")
        assert code == 0 and all(word in said for word in ("fast, pinned", "1, after index", "an operator", "ordered"))
        # The new leader is configured for another mode, but the mode is pinned.
        group.agents[leader].kill()
        group.leader(*(name for name in "abc" if name != leader))
        group.wait_for_mode("fast")
        code, said = cli_says(group, group.leader(), "mode", "auto")
        assert code == 0, said
        group.wait_for_mode("ordered")
        assert not group.agents[group.leader()].get("/consensus/mode")["pinned"]


@pytest.mark.slow
def test_new_and_wiped_members_reach_the_current_epoch() -> None:
    own = {"d": {"role": "learner", "data": None, "memory": True}}
    with Group("a", "b", "c", "d", founders=("a", "b", "c"), own=own, consensus={"mode": "fast", "snapshots": {"entries": 50}}) as group:
        group.agents["d"].stop()
        group.wait_for_mode("fast", *"abc")
        client = Client(group, "a")
        for number in range(120):
            assert client.put(f"k{number}", "v") == 200
        group.start("d")
        group.wait_for_mode("fast")
        wait_until(lambda: group.status("d")["role"] == "learner", "d to be let in")
        assert Client(group, "d").get("k119") == "v"
        lost = next(name for name in "abc" if name != group.leader("a", "b", "c"))
        group.agents[lost].stop()
        group.wipe(lost)
        group.start(lost)
        wait_until(lambda: group.status(lost)["role"] == "voter", "the one that lost its log to be a voter again")
        assert group.status(lost)["epoch"] == 1 and Client(group, lost).get("k119") == "v"
        wait_until(lambda: all(group.agents["a"].get("/consensus/mode")["keys"].values()), "its key to be known")


# -- broken on purpose

ENDS_BEFORE_IT_IS_COMMITTED = """
from agent.consensus.modes.core.epochs import Epochs
right = Epochs._translate_effects
def carry(self, now, effects):
    right(self, now, effects)
    end = self._epoch_storage.ends.first()
    if end and not self.mode:
        self._deliver(now, self.core.log.between(self._last.index, end))
Epochs._translate_effects = carry
"""


def wrong_after_an_end_that_nobody_else_has(group: FaultableGroup) -> list[str]:
    """An isolated leader logs the epoch's end and stops; the others continue; then it restarts."""
    old = group.leader()
    keys_are_known(group)
    others = [name for name in group.hosts if name != old]
    group.kill(*others)
    assert order(group, old, "fast")[0] == 200, "it has led a moment ago"
    group.agents[old].stop()  # flushes the log: the command returns once proposed, so kill -9 could lose the entry
    for name in others:
        group.start(name)
    group.leader(*others)
    client = Client(group, others[0])
    wait_until(lambda: client.put("k", "acknowledged") == 200, "a write to be acknowledged")
    group.start(old)

    def one_again() -> bool:
        found = [group.status(name) for name in group.hosts]
        return len({(one["epoch"], one["leader_name"]) for one in found}) == 1 and all(one["role"] in ("voter", "leader") for one in found)

    wait_until(one_again, "all to be one group again")
    found = {name: wait_until(lambda name=name: Client(group, name).call("GET", "/v1/kv/k"), "an answer", 30.0) for name in group.hosts}  # type: ignore[misc]
    return [f"{name}: {answer[:2]}" for name, answer in found.items() if answer[:2] != (200, b"acknowledged")]


PATIENT = {"timing": {**TIMING, "election": "2s"}}
"""How long a leader keeps leading without followers."""


@pytest.mark.slow
def test_uncommitted_epoch_end_has_no_effect() -> None:
    with FaultableGroup("a", "b", "c", consensus=PATIENT) as group:
        assert not wrong_after_an_end_that_nobody_else_has(group)


@pytest.mark.slow
def test_a_build_that_ends_an_epoch_before_the_end_is_committed_is_caught() -> None:
    group = FaultableGroup("a", "b", "c", consensus=PATIENT)
    group.wrappers = dict.fromkeys(group.hosts, broken(ENDS_BEFORE_IT_IS_COMMITTED))
    try:
        with group:
            assert wrong_after_an_end_that_nobody_else_has(group)
    except AssertionError:
        # Its replicas may also have hit internal errors.
        assert group.broken


# -- automatic mode


def require_mtls(group: Group, folder: Path) -> None:
    """Give the agents a strict identity, and make their links use its certificate instead of the cluster's key."""
    files = identity(Authority(), folder, SERVER)
    group.more["identity"] = {**files, "mode": "strict"}
    group.more["cluster"] = {"tls": {**files, "trust_domain": "cluster.local"}}


@pytest.mark.slow
@pytest.mark.parametrize("is_strict", [False, True], ids=["keys", "strict mTLS"])
def test_automatic_mode_takes_the_fast_path_only_while_it_is_faster(is_strict: bool, tmp_path: Path) -> None:
    with ExitStack() as stack:
        group = DistantGroup("auto", stack)
        if is_strict:
            require_mtls(group, tmp_path)
        stack.enter_context(group)
        group.wait_for_mode("fast")
        # The saved round trip must outweigh a busy machine's delays, and stay well below the fast path's timeout of 0.5 s.
        group.set_round_trip(0.2)
        sidecars = {name: stack.enter_context(Sidecar("{}:{}".format(*place))) for name, place in group.places.items()}

        def fast_submissions_of_ten(writer: str) -> float:
            before = group.agents[writer].metric("pilotfish_consensus_proposals_total", way="fast")
            for number in range(10):
                sidecars[writer].kv.put(f"key-{number}", b"value", fast=True)
            return group.agents[writer].metric("pilotfish_consensus_proposals_total", way="fast") - before

        def followers_once_fast() -> list[str]:
            """Only a follower takes the fast path, and an election may change the roles."""
            followers = group.followers()
            return followers if fast_submissions_of_ten(followers[0]) == 10 else []

        writer, other = wait_until(followers_once_fast, "the fast path to be preferred")
        group.pause(other)  # the fast path needs all three voters
        wait_until(lambda: fast_submissions_of_ten(writer) <= 1, "the ordered path to be preferred")
        assert group.status(writer)["epoch"] == 1


# -- a learnt model

HURRIED = """
from agent.consensus.modes.core import adviser, controller
controller.WINDOW_S = 0.4
adviser.REST_WINDOWS = 3
"""


@pytest.mark.slow
def test_model_choice_is_replicated_through_the_log(tmp_path: Path) -> None:
    # The model predicts e^-2 times the latency when the timeout is above a second.
    (tmp_path / "model.json").write_text(json.dumps([5, [0], [4], [6.95], [-1], [-2], [0.0, -2.0]]))
    group = Group("a", "b", "c", consensus={"model": str(tmp_path / "model.json")})
    group.wrappers = dict.fromkeys(group.hosts, broken(HURRIED))
    with group:
        leader = group.leader()

        def all_have_it() -> bool:
            return all(group.agents[name].get("/consensus/mode")["election_ms"] == 1200 for name in group.hosts)

        wait_until(all_have_it, "the election timeout in everybody's log")
        assert "less time per command" in group.agents[leader].get("/consensus/mode")["reason"]
        assert group.agents[leader].metric("pilotfish_consensus_election_seconds") == 1.2
        assert Client(group, "a").put("k", "v") == 200
        code, said = cli_says(group, leader, "mode")
        assert code == 0 and "1200 ms, set through the log" in said


def test_a_file_without_a_model_is_refused(tmp_path: Path) -> None:
    (tmp_path / "model.json").write_text("[3,[-1],[],[],[],[],[0.5]]")
    config = {"cluster": {"plaintext": True}, "consensus": {"memory": True, "model": str(tmp_path / "model.json")}}
    (tmp_path / "agent.json").write_text(json.dumps(config))
    done = pilotfish("check", "--config", str(tmp_path / "agent.json"))
    assert done.returncode != 0 and "3 features, expected 5" in done.stdout + done.stderr
