"""Every agent reports how many more voters the group can lose, and a group that has vanished does not strand its members."""

import re
from functools import partial

import pytest

from agent.cli.doctor import dependencies
from agent.cli.monitoring.alerts import chapters
from tests.harness.command import pilotfish
from tests.harness.consensus.group import BOUND_S, TIMING, Client, Group
from tests.harness.coordinator.processes import Coordinators, ask
from tests.harness.faults.injection import Machines
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("consensus")]


def test_voters_and_clients_name_the_same_lost_voter():
    with Group("a", "b", "c", "app", founders=("a", "b", "c"), own={"app": {"role": "client", "data": None}}) as group:

        def findings(name):
            return [finding.what for finding in dependencies.consensus(group.status(name))]

        def all_report(can_lose, expected):
            margins = {(group.status(name)["health"] or {}).get("can_lose") for name in group.running}
            return margins == {can_lose} and all(findings(name) == expected for name in group.running)

        wait_until(lambda: all_report(1, []), "a healthy group", BOUND_S)
        group.agents["c"].stop()
        wait_until(lambda: all_report(0, ["voter c is down: the group cannot lose another voter"]), "the finding", BOUND_S)
        labels = {"group": "main", "member": "c", "problem": "down"}
        wait_until(lambda: group.agents[group.leader("a", "b")].metric("pilotfish_consensus_member_impaired", **labels), "the metric")
        group.start("c")
        wait_until(lambda: all_report(1, []), "the recovery", BOUND_S)


class ChartRoles(Coordinators):
    """As in the chart, the coordinators vote, and only the client agent `app` reports to them."""

    def start_with(self, name, own):
        if name != "app":
            return super().start_with(name, own)
        coordinators = [self.agents[voter].addresses["agents"][0] for voter in self.founders]
        control = {"coordinators": coordinators, "interval": "300ms", "security": {"plaintext": True}}
        return Group.start_with(self, name, {**own, "control": control})


@pytest.mark.timeout(300)
def test_every_view_names_a_follower_until_it_has_caught_up(tmp_path):
    own = {"app": {"role": "client", "data": None}, "c": {"priority": 0}}
    timing = {**TIMING, "heartbeat": "200ms", "election": "3s"}  # a new leader would start its assessment again
    group = ChartRoles("a", "b", "c", "app", founders=("a", "b", "c"), own=own, consensus={"timing": timing})
    machines = Machines(tmp_path, "c")
    group.wrappers["c"] = machines.disk_wrapper("c")
    (alert,) = (one for chapter in chapters() for one in chapter.alerts if one.name == "PilotfishGroupMemberImpaired")
    metric = re.search(r"pilotfish_\w+", alert.expr)[0]
    problem = "voter c cannot catch up with the leader"

    def command_names_it(agent, *words):
        host, port = group.agents[agent].admin
        return problem in pilotfish(*words, "--admin", f"{host}:{port}").stdout

    def alert_value():
        return max(group.agents[name].metric(metric, group="main", member="c", problem="behind") for name in "abc")

    def console():
        status, overview = ask(group.agents[group.leader_name("a", "b", "c")], "GET", "/v1/overview")
        if status != 200:
            return None
        (component,) = (one for one in overview["health"]["components"] if one["name"] == "consensus")
        return problem in str(component["problems"]), [one["can_lose"] for one in overview["consensus"]]

    def wait_for_views(is_behind):
        wait_until(lambda: alert_value() == is_behind, "the alert's metric", BOUND_S, interval_s=0.2)
        for agent in ("a", "c", "app"):
            for words in (("doctor",), ("status",), ("consensus", "status")):
                is_named = partial(command_names_it, agent, *words)
                wait_until(lambda is_named=is_named: is_named() == is_behind, f"{words} at {agent}", BOUND_S, interval_s=0.2)
        wait_until(lambda: console() == (is_behind, [0 if is_behind else 1]), "the console", BOUND_S, interval_s=0.2)

    with group:
        group.wait_for_voters("a", "b", "c", by="a")
        client = Client(group, "app")
        wait_until(lambda: client.put("k", "first") == 200, "a first write", BOUND_S)
        group.wait_for_applied(group.status(group.leader("a", "b"))["commit"], "c")  # its disk must work until it has joined
        with machines.hung_disk("c"):
            wait_until(lambda: client.put("k", "v") == 200, "a write that c cannot store", BOUND_S)
            wait_for_views(is_behind=True)
        wait_for_views(is_behind=False)
        assert Client(group, "c").get("k", "?consistency=stale") == "v"


def test_voters_that_all_return_empty_in_turn_bootstrap_again():
    with Group("a", "b", "c") as group:
        old_id = group.status(group.leader())["group_id"]
        for wave in ("ab", "c"):
            for name in wave:
                group.agents[name].kill()
                group.wipe(name)
            for name in wave:
                group.start(name)
            if wave == "ab":
                wait_until(lambda: all(group.status(name)["group_id"] == old_id for name in "ab"), "the two to ask to join", BOUND_S)
        assert group.status(group.leader())["group_id"] != old_id
