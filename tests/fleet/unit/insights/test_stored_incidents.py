"""A new leader continues the incidents of the previous one."""

import asyncio

import pytest

from agent.fleet.coordinator.anomaly.incidents import RESOLVED_MAX, Analyzer, Change
from agent.fleet.coordinator.insights.analysis import PREFIX, StoredIncidents
from agent.fleet.coordinator.store.interfaces import StoreUnavailable
from agent.fleet.coordinator.store.memory import MemoryStore
from agent.runtime.log import Logger
from tests.harness.call_graph import Fleet


class FlakyStore:
    def __init__(self):
        self.inner, self.down, self.commits = MemoryStore(), False, 0
        self.list = self.inner.list

    async def commit(self, *args, **options):
        if self.down:
            raise StoreUnavailable
        self.commits += 1
        return await self.inner.commit(*args, **options)


class StoredFleet(Fleet):
    def __init__(self):
        super().__init__()
        self.store = FlakyStore()
        self.stored = StoredIncidents(self.analyzer, self.store, Logger("error"))

    def save(self):
        asyncio.run(self.stored.save(None))

    def fail_over(self):
        self.save()
        self.analyzer = Analyzer()
        self.stored = StoredIncidents(self.analyzer, self.store, Logger("error"))
        asyncio.run(self.stored.load(10.0 * self.steps))


@pytest.fixture
def fleet():
    return StoredFleet()


def test_an_open_incident_lasts_until_the_fault_ends(fleet):
    before = fleet.run(5, "web", "api")
    fleet.fail_over()
    assert fleet.run(100, "web", "api") == before == [("api", ["api", "web"])]
    assert fleet.run(60) == []
    fleet.run(5, "mail")
    assert [incident.id for incident in fleet.analyzer.incidents] == [1, 2]


def test_an_incident_of_a_removed_service_ends(fleet):
    fleet.run(5, "mail")
    fleet.fail_over()
    del fleet.durations["cron", "mail"]
    assert fleet.run(29) and not fleet.run(3)


def test_changes_survive_without_duplicates(fleet):
    changes = [Change(580, "db", "configuration changed"), Change(590, "db", "started")]
    fleet.analyzer.note(changes)
    fleet.fail_over()
    fleet.analyzer.note(changes[1:])
    assert fleet.analyzer.changes == changes


def test_only_changes_are_written(fleet):
    fleet.save()
    assert fleet.store.commits == 0
    fleet.run(40, "db")
    for _ in range(2):
        fleet.fail_over()
        fleet.run(5, "db")
    assert fleet.store.commits == 2


def test_old_incidents_are_deleted_and_an_outage_is_caught_up(fleet):
    for number in range(RESOLVED_MAX + 5):
        fleet.store.down = number > 10
        fleet.run(3, "db")
        fleet.run(6)
        fleet.save()
    fleet.store.down = False
    fleet.fail_over()
    assert [incident.id for incident in fleet.analyzer.incidents] == list(range(6, RESOLVED_MAX + 6))


def test_a_damaged_record_does_not_hide_the_others(fleet):
    fleet.run(5, "db")
    asyncio.run(fleet.store.commit({f"{PREFIX}incidents/0": b"{"}))
    fleet.fail_over()
    assert fleet.run(1, "db") == [("db", ["db"])]
