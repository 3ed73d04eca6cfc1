"""What the coordinator remembers for a day or a month expires on time."""

import asyncio

import pytest
from msgspec.structs import replace

from agent.fleet.coordinator.anomaly.incidents import Change
from agent.fleet.coordinator.anomaly.observations import InsightsReport, Prediction, SignalHistory
from agent.fleet.coordinator.failure.budget import Replica
from agent.fleet.coordinator.failure.evidence import Evidence, missing_evidence
from agent.fleet.coordinator.insights.recovery import StoredEvidence
from agent.fleet.coordinator.store.memory import MemoryStore
from tests.fleet.sim.insights.test_failures import past
from tests.harness.call_graph import Fleet

DAY_S = 86_400


def test_a_silent_service_leaves_the_map_after_a_day():
    fleet = Fleet()
    del fleet.durations["cron", "mail"]
    fleet.steps += DAY_S // 10 - 2
    fleet.run(1)
    assert ("cron", "mail") in fleet.analyzer.edges
    fleet.run(2)
    assert fleet.analyzer.edges.keys() == fleet.durations.keys()


def test_an_incident_names_only_the_changes_of_the_last_quarter_of_an_hour():
    fleet = Fleet()
    fleet.run(60)
    now = 10.0 * fleet.steps
    fleet.analyzer.note([Change(now - 1000, "db", "old"), Change(now - 700, "db", "recent")])
    fleet.run(10, "db")
    (incident,) = fleet.analyzer.open
    assert [change.description for change in incident.changes] == ["recent"]


@pytest.mark.parametrize(("age_s", "is_paused"), [(DAY_S - 1, True), (DAY_S, False)])
def test_an_unconfirmed_restart_pauses_recovery_for_a_day(age_s, is_paused):
    report = InsightsReport(histories={"memory": SignalHistory(peak=0.2, settled=0.2)})
    replicas = [Replica(name, 1, True, report) for name in "ab"]
    history = [replace(past("done"), restarted_at=9_000)]
    reason = missing_evidence(Prediction("memory", 600, 80, 100, ""), replicas[0], replicas, Evidence(), history, 9_000 + age_s)
    assert bool(reason) == is_paused


@pytest.mark.parametrize(("days", "kept"), [(30, ["gone", "running"]), (31, ["running"])])
def test_evidence_outlives_its_workload_by_thirty_days(days, kept):
    groups = {name: (name, "eu", "") for name in ("gone", "running")}
    evidence = Evidence(settled=0.5)

    async def after_failover():
        store = MemoryStore()
        term = await store.campaign("leader", "a")
        stored = StoredEvidence(store)
        stored.put(groups["gone"], "memory", evidence, 0)
        for day in range(days + 1):
            stored.put(groups["running"], "memory", evidence, day * DAY_S)
            await stored.save(term, day * DAY_S)
        await stored.load()
        return [name for name, group in groups.items() if stored.get(group, "memory") == evidence]

    assert asyncio.run(after_failover()) == kept
