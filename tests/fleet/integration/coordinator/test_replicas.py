"""Three coordinator replicas with embedded consensus keep one leader through kills and pauses."""

import signal
from collections.abc import Iterator

import pytest

from agent.app.reference import sample_names
from tests.harness.coordinator.processes import Coordinators, ask
from tests.harness.kubernetes.chart import rendered
from tests.harness.wait import wait_until

NAMES = ("a", "b", "c")
REPLICA_METRICS = ("has_leader", "term", "terms", "requests", "forwarded", "refused", "audit_records", "audit_archived", "faults")
pytestmark = pytest.mark.xdist_group("coordinator_replicas")


@pytest.fixture(scope="module")
def fleet() -> Iterator[Coordinators]:
    with Coordinators(*NAMES) as running:
        yield running


def answering(fleet: Coordinators, by: str) -> set[str]:
    """The reachable replicas, as one of them sees it."""
    return {row["id"] for row in ask(fleet.agents[by], "GET", "/v1/status")[1]["replicas"] if row["answers"]}


def test_one_leads_and_every_replica_answers(fleet: Coordinators) -> None:
    chief = fleet.leader_name()
    others = [name for name in NAMES if name != chief]
    for name in NAMES:
        status, told = ask(fleet.agents[name], "GET", "/v1/status")
        assert status == 200 and told["leader"] == chief and told["is_leader"] == (name == chief)
        wait_until(lambda one=name: answering(fleet, one) == set(NAMES), "every replica to answer")
        assert ask(fleet.agents[name], "GET", "/v1/agents") == (200, [])  # live: the others ask the leader
        exported = fleet.agents[name].call("/metrics")[1].decode()
        own = [f"pilotfish_coordinator_{metric}" for metric in REPLICA_METRICS]  # the others appear only once they have data
        assert [metric for metric in own if not any(sample in exported for sample in sample_names(metric))] == [], name
        assert fleet.agents[name].metric("pilotfish_coordinator_has_leader") == 1
    assert fleet.agents[others[0]].metric("pilotfish_coordinator_forwarded_total") >= 1
    # Make a change through a follower and read its audit record on another replica.
    assert ask(fleet.agents[others[0]], "POST", "/v1/leader/resign", {}) == (202, {"resigned": chief})
    wait_until(lambda: fleet.leader_name() != chief, "another to lead")
    page = ask(fleet.agents[others[1]], "GET", "/v1/audit")[1]
    assert [(row["by"], row["actor"], row["action"]) for row in page["records"]] == [(chief, "anonymous", "leader.resign")]


@pytest.mark.slow
def test_killed_or_paused_leader_is_replaced(fleet: Coordinators) -> None:
    first = fleet.leader_name()
    fleet.agents[first].kill()
    second = fleet.leader_name()
    assert second != first
    fleet.start(first)
    wait_until(lambda: ask(fleet.agents[first], "GET", "/readyz")[1]["reason"] == f"{second} leads", "it to know who leads")
    fleet.agents[second].signal(signal.SIGSTOP)
    try:
        others = [name for name in NAMES if name != second]
        third = fleet.leader_name(*others)
    finally:
        fleet.agents[second].signal(signal.SIGCONT)
    wait_until(lambda: not ask(fleet.agents[second], "GET", "/healthz")[1]["is_leader"], "the old leader to know")
    assert fleet.leader_name() == third
    terms = [ask(fleet.agents[name], "GET", "/v1/status")[1]["term"] for name in NAMES]
    assert sorted(terms)[:2] == [0, 0]


@pytest.mark.slow
def test_a_replica_is_ready_for_kubernetes_when_it_is_back_in_its_group(fleet: Coordinators) -> None:
    """Otherwise a rolling update would stop the next replica too early and lose the quorum."""
    stateful = next(one for one in rendered({"coordinator": {"enabled": True}}) if one["kind"] == "StatefulSet")
    probe = stateful["spec"]["template"]["spec"]["containers"][0]["readinessProbe"]["httpGet"]
    assert (probe["port"], probe["scheme"]) == ("api", "HTTP")
    fleet.leader_name()
    alone, *others = NAMES
    for name in others:
        fleet.agents[name].kill()
    wait_until(lambda: ask(fleet.agents[alone], "GET", probe["path"])[0] == 503, "the last one not to be ready")
    for name in others:
        fleet.start(name)
    for name in NAMES:
        wait_until(lambda one=name: ask(fleet.agents[one], "GET", probe["path"])[0] == 200, f"{name} to be ready")
