"""Export and erasure of the stores outside the documents."""

import asyncio
import json

import pytest
from msgspec.msgpack import decode, encode

from agent.documents.erasure import records
from agent.documents.queries import Rendered
from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.stored_names import FlagPrefix
from agent.documents.subjects import external
from agent.documents.subjects.external import Checkpoint, Due, ExternalStore, ExternalStores, Report, pending_stores
from tests.documents.unit.erasure.stores import request_erasure, run
from tests.roleplay.unit.browser.requests import refused

SCENES = ExternalStore("scenes of eu", "eu")
FAR_SCENES = ExternalStore("scenes of us", "us")
GLOBAL_SCENES = ExternalStore("global scenes", "")
PAGE = {"documents": [{"id": "stored"}], "cursor": "c", "complete": True, "pending": [], "restricted": {}}


class LocalScenes:
    def __init__(self, *documents):
        self.documents = list(documents)
        self.erased = []

    async def export(self, subject, timeout_s):
        return self.documents, {SCENES.name}

    async def erase(self, subject, timeout_s):
        self.erased.append(subject)


def report(agent, store=SCENES, erased=(), holds_data=True):
    return agent.run(agent.external.report(Report(store, holds_data, list(erased)), agent.loop.time()))


def subjects_due(agent, store=SCENES):
    return [due.subject for due in report(agent, store)]


def pending(node, subject="ann", regions=("eu",), partition=0):
    return run(node, lambda: pending_stores(node.store.replica(partition), subject, regions))


def erase(node, *subjects):
    for subject in subjects:
        request_erasure(node, subject, partition=0)


def extended(agent, page=PAGE):
    first_page = asyncio.sleep(0, result=json.dumps(page).encode())
    return json.loads(agent.run(agent.external.extend_export("ann", first_page, 5.0)))


def test_an_erasure_is_pending_until_the_store_acknowledges_it(serve, node):
    agent = serve(node)
    assert report(agent) == []
    assert agent.erase()["pending"] == [SCENES.name]
    due = report(agent)
    assert [owed.subject for owed in due] == ["ann"]
    assert report(agent, erased=due) == []
    assert agent.erasure_status()["complete"]


def test_an_acknowledgement_covers_only_its_store_and_the_requests_it_names(agent, node):
    for store in (SCENES, GLOBAL_SCENES):
        report(agent, store)
    erase(node, "ann")
    first = report(agent)
    report(agent, erased=first)
    assert pending(node) == [GLOBAL_SCENES.name]
    erase(node, "ann")
    assert [due.subject for due in report(agent, erased=first)] == ["ann"]
    assert set(pending(node)) == {SCENES.name, GLOBAL_SCENES.name}


def test_a_restored_store_repeats_later_erasures_once_and_only_in_its_restored_data(agent, node):
    def report_restored(erased=()):
        return agent.run(agent.external.report(Report(SCENES, True, list(erased), checkpoint), agent.loop.time()))

    report(agent)
    for subject in ("abe", "ann"):
        erase(node, subject)
        node.world.now += 10
    abe, ann = report(agent)
    assert report(agent, erased=[abe, ann]) == []
    checkpoint = Checkpoint(erased_until=ann.time + 1, saved_at=abe.time + 1, restored_revision=70)
    erase(node, "bob")
    due = report_restored()
    assert [(owed.subject, owed.last_revision) for owed in due] == [("ann", 70), ("bob", None)]
    assert report_restored(due) == []


@pytest.mark.parametrize("cause", ["outage", "replay", "restore"])
def test_only_a_late_erasure_is_limited_to_its_time(agent, node, cause):
    replica = node.store.replica(0)
    report(agent)
    due_at = node.store.environment.wall_time() + 5
    extent = records.Extent(due_at, user_only=False)
    node.world.now += 60
    if cause == "outage":
        run(node, lambda: records.request_erasure(replica, "ann", [], "again", due_at, repeats={"again": extent}))
    elif cause == "replay":
        run(node, lambda: records.replay_erasure(replica, "ann", extent))
    else:
        run(node, lambda: records.request_erasure(replica, "ann", [], time=due_at))
        run(node, lambda: node.store.set_flag(FlagPrefix.RESTORED, repr(due_at + 1)))
    assert [due.until for due in report(agent)] == [due_at]
    erase(node, "ann")
    assert [due.until for due in report(agent)] == [0.0]


def test_a_store_without_data_is_not_awaited(agent, node):
    report(agent)
    erase(node, "ann")
    assert report(agent, holds_data=False) == []
    assert pending(node) == []


@pytest.mark.parametrize("holds_data", [True, False])
def test_a_report_without_news_writes_nothing(agent, node, holds_data):
    report(agent, holds_data=holds_data)
    before = node.store.mutations
    report(agent, holds_data=holds_data)
    assert node.store.mutations == before


def test_only_the_stores_of_regions_with_a_replica_are_awaited(agent, node):
    for store in (SCENES, FAR_SCENES, GLOBAL_SCENES):
        report(agent, store)
    erase(node, "ann")
    assert set(pending(node, regions={"us"})) == {FAR_SCENES.name, GLOBAL_SCENES.name}
    assert pending(node, partition=1) == []


def test_a_new_store_owes_the_erasures_from_shortly_before_its_registration(agent, node):
    for subject, later_s in [("abe", 1), ("ann", external.EARLIER_S)]:
        erase(node, subject)
        node.world.now += later_s
    assert subjects_due(agent) == ["ann"]


def test_an_acknowledgement_does_not_renew_the_registration(agent, node):
    report(agent)
    erase(node, "abe", "ann")
    node.world.now += 2 * external.EARLIER_S
    first, second = report(agent)
    assert report(agent, erased=[first]) == [second]


def test_the_earlier_of_two_concurrent_registrations_counts(serve, node):
    world = node.world
    peer = world.start("us/1")
    world.run(1)
    world.isolate("us/1")
    report(serve(node), GLOBAL_SCENES)
    erase(node, "ann")
    world.now += 2 * external.EARLIER_S
    report(serve(peer), GLOBAL_SCENES)
    world.heal()
    assert pending(node) == pending(peer) == [GLOBAL_SCENES.name]


def test_the_register_needs_only_partition_0(agent):
    agent.owners.lost_partitions = range(1, PARTITIONS)
    assert report(agent) == []
    assert extended(agent)["restricted"] == {SCENES.name: ["eu"]}


def test_an_erasure_stays_due_although_a_later_one_is_acknowledged(agent, node):
    report(agent)
    erase(node, "abe", "ann")
    first, second = report(agent)
    assert report(agent, erased=[second]) == [first]
    assert report(agent) == [first]


def test_erasures_are_found_behind_any_number_of_acknowledged_ones(agent, node, monkeypatch):
    erase(node, "abe", "amy", "ari")
    report(agent, erased=report(agent))
    erase(node, "ann")
    monkeypatch.setattr(external, "RECORDS_MAX", 2)
    agent.external = ExternalStores(agent.owners, agent.service)
    assert ["ann"] in [subjects_due(agent) for _ in range(3)]


def test_a_replica_that_is_catching_up_takes_no_report(serve, world):
    agent = serve(world.start("eu/1", joining=True))
    with refused(503):
        report(agent)


@pytest.mark.parametrize("send", [extended, lambda agent: report(agent, holds_data=False)], ids=["export", "report"])
def test_a_former_owner_does_not_answer_from_its_copy_of_the_register(replaced_agent, send):
    with refused(503):
        send(replaced_agent)


def test_an_erasure_reaches_the_local_stores(agent):
    agent.run(agent.external.erase_local("bob", 5.0))
    agent.external.local = LocalScenes()
    agent.run(agent.external.erase_local("ann", 5.0))
    assert agent.external.local.erased == ["ann"]


def test_an_export_without_external_data_is_unchanged(agent):
    assert extended(agent) == PAGE


@pytest.mark.parametrize("complete", [True, False])
def test_an_export_starts_with_the_local_stores_documents(agent, complete):
    report(agent)
    agent.external.local = LocalScenes(Rendered("scenes", "hall", b'{"turn":1}', b"[]"))
    page = {**PAGE, "complete": complete}
    hall = {"collection": "scenes", "id": "hall", "value": {"turn": 1}, "conflicts": []}
    assert extended(agent, page) == {**page, "documents": [hall, *PAGE["documents"]]}


def test_an_export_names_the_stores_that_it_has_not_read(agent):
    for store in (SCENES, FAR_SCENES, GLOBAL_SCENES):
        report(agent, store)
    assert extended(agent) == {**PAGE, "complete": False, "pending": [GLOBAL_SCENES.name], "restricted": {SCENES.name: ["eu"]}}


def test_an_export_waits_for_the_register_until_its_timeout(serve, node):
    agent = serve(node)
    agent.lose_owners(4)
    assert extended(agent) == PAGE
    agent.lose_owners(6)
    with refused(503):
        extended(agent)


def test_the_reports_of_earlier_releases_are_understood():
    message = encode([["scenes of eu", "eu"], True, [["ann", [["origin", 1, 0]]]]])
    assert decode(message, type=Report) == Report(SCENES, True, [Due("ann", [("origin", 1, 0)])])
