"""Every agent reports how many more voters the group can lose, and a group that has vanished does not strand its members."""

import pytest

from agent.cli.doctor import dependencies
from tests.harness.consensus.group import BOUND_S, Group
from tests.harness.wait import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.xdist_group("consensus")]


def test_voters_and_clients_name_the_same_lost_voter():
    with Group("a", "b", "c", "app", founders=("a", "b", "c"), own={"app": {"role": "client", "data": None}}) as group:

        def findings(name):
            return [finding.what for finding in dependencies.consensus({"/consensus": group.status(name)})]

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
