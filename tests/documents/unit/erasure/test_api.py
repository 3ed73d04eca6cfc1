"""Exporting and erasing a subject in every partition. Requests have a timeout of 5 s unless they name one."""

import asyncio

import pytest
from msgspec.msgpack import decode, encode

from agent.documents import queries
from agent.documents.api import subjects as api
from agent.documents.api.subjects import NAMESAKE, NOT_COVERED
from agent.documents.config import DocumentCollection
from agent.documents.erasure import intents, records, sweeper
from agent.documents.erasure.intents import Intent
from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES
from agent.documents.replication.core.partitions import PARTITIONS
from agent.documents.store import JOINING
from agent.runtime.api.errors import ApiError
from tests.documents.sim.world import World
from tests.documents.unit.erasure.agents import Agent
from tests.documents.unit.erasure.stores import HOME, OWN, TAVERN, append, count_rows, name_in, put, put_each, request_erasure, run
from tests.roleplay.unit.browser.requests import refused

EVERYWHERE = sorted(DocumentKey("chats", name_in(partition)) for partition in range(PARTITIONS))
LIMITS = {"not_covered": [*NOT_COVERED, NAMESAKE]}
WITHOUT_NAMESAKE = {"not_covered": list(NOT_COVERED)}
COMPLETE = {"complete": True, "confirmed": ["eu/1"], "pending": [], **LIMITS}
INCOMPLETE = {"complete": False, "confirmed": [], "pending": ["eu/1"], **LIMITS}


def ids_of(page):
    return [document["id"] for document in page["documents"]]


def start_peer(node):
    peer = node.world.start("us/1")
    node.world.run(1)
    return peer


# -- export


def test_an_export_has_the_subjects_data_of_every_partition_in_order(agent, node):
    put_each(node, EVERYWHERE, "ann")
    agent.owners.count = 3
    page = agent.export()
    assert ids_of(page) == [key.id for key in EVERYWHERE]
    del page["documents"]
    assert page == {"cursor": EVERYWHERE[-1].label, "more": False, "complete": True, "pending": [], "restricted": {}}


def test_an_empty_page_keeps_its_cursor(agent):
    page = agent.export("ann?after=chats/x")
    assert (page["documents"], page["cursor"], page["more"]) == ([], "chats/x", False)


@pytest.mark.parametrize("owners", [1, 3])
def test_pages_have_every_document_once(serve, node, monkeypatch, owners):
    monkeypatch.setattr(queries, "PAGE_BYTES", 1500)
    keys = EVERYWHERE[:13]
    put_each(node, keys, "ann")
    agent = serve(node)
    agent.owners.count = owners
    pages = [agent.export()]
    while pages[-1]["more"]:
        assert 0 < len(pages[-1]["documents"]) <= 3 * owners
        pages.append(agent.export(f"ann?after={pages[-1]['cursor']}"))
    assert len(pages) > 1
    assert [name for page in pages for name in ids_of(page)] == [key.id for key in keys]


def test_a_page_ends_with_the_document_that_exceeds_its_size(agent, node, monkeypatch):
    put_each(node, [DocumentKey("chats", f"ann/{number}") for number in range(3)])
    size = queries.Rendered("chats", "ann/0", b'{"text":"secret"}', b"[]").size()
    for limit, documents, more in [(3 * size, 3, False), (2 * size, 3, True), (2 * size - 1, 2, True)]:
        monkeypatch.setattr(queries, "PAGE_BYTES", limit)
        page = agent.export()
        assert (len(page["documents"]), page["more"]) == (documents, more)


def test_applications_arrange_their_documents_in_an_export(agent, node):
    key = DocumentKey("personas", "inn/relationships/ann")
    assert node.write(key, lambda editor: editor.set(("trust", "ann"), 1), subject="ann")
    page = agent.export()
    assert (ids_of(page), page["cursor"]) == (["inn"], "personas/inn/relationships/ann")


def test_an_export_names_the_collections_that_only_other_regions_hold(serve, tmp_path):
    collections = {"health": DocumentCollection(regions=("us",)), "chats": DocumentCollection(regions=("eu",))}
    with World(tmp_path, collections=collections) as world:
        node = world.start("eu/1")
        put(start_peer(node), DocumentKey("health", "ann"), pulse=60)
        page = serve(node).export()
    assert (page["complete"], page["pending"], page["restricted"]) == (False, [], {"health": ["us"]})


def test_an_export_waits_for_what_another_region_has_just_written(serve, node):
    peer = start_peer(node)
    put(peer, OWN, text="hello")
    agent = serve(node)
    page = agent.export()
    assert (ids_of(page), page["complete"]) == ([OWN.id], True)
    assert agent.took_s < 2


@pytest.mark.parametrize(("query", "wait_s"), [("", 2.5), ("?wait=1s", 1.0)])
def test_an_export_names_an_unreachable_region_within_its_timeout(serve, node, query, wait_s):
    start_peer(node)
    node.world.isolate("us/1")
    agent = serve(node)
    page = agent.export(f"ann{query}")
    assert (page["complete"], page["pending"]) == (False, ["us/1"])
    assert agent.took_s == pytest.approx(wait_s, abs=0.1)


def test_an_export_waits_for_an_owner_until_its_timeout(serve, node):
    agent = serve(node)
    agent.lose_owners(4)
    assert agent.export()["complete"]
    agent.lose_owners(6)
    with refused(503):
        agent.export()


@pytest.mark.parametrize("send", [Agent.export, Agent.erasure_status])
def test_a_former_owner_does_not_answer_from_memory(replaced_agent, send):
    with refused(503):
        send(replaced_agent, "ann?timeout=100ms")


def test_data_that_follows_an_erasure_shows_a_return_that_no_record_has(agent, node):
    """As after a return under an earlier release."""
    put(node, TAVERN, "ann", text="hello")
    erased_at = node.world.now

    def has_returned():
        query = api.WrittenQuery("chats", "ann", erased_at, [HOME])
        return agent.run(agent.owners.call(HOME, api.HAS_WRITTEN, query, agent.loop.time()))

    assert not has_returned()
    agent.erase("ann")
    assert not has_returned()
    put(node, TAVERN, "ann", text="again")
    assert has_returned()


# -- erasure


def test_an_erasure_reaches_every_partition(serve, node):
    put_each(node, EVERYWHERE, "ann")
    agent = serve(node)
    assert agent.erase() == COMPLETE
    assert agent.took_s < 0.1
    assert count_rows(node, "entries") == 0
    assert run(node, lambda: intents.read(node.store)) == []


def test_an_erasure_lets_other_requests_run_between_partitions(agent, node):
    requested = []

    def count_requested(changed, before):
        requested.append(sum(ERASURES in replica.clocks for replica in node.store.replicas()))

    agent.service.change_listeners.append(count_requested)
    agent.erase()
    assert len(set(requested)) > PARTITIONS / 4


def test_only_a_retry_spares_what_was_written_since(serve, node):
    agent = serve(node)
    agent.erase(key="first")
    put(node, OWN, text="again")
    assert agent.erase(key="first") == {**COMPLETE, "complete": False, "written_again": True}
    for _ in range(2):
        assert agent.erase() == COMPLETE
        put(node, OWN, text="again")


def test_new_data_at_one_owner_is_reported(agent, node):
    agent.owners.count = 2
    agent.erase()
    assert agent.erasure_status() == COMPLETE
    put(node, OWN, text="again")
    assert agent.erasure_status()["written_again"]


@pytest.mark.parametrize("code", ["internal", "storage_unavailable"])
def test_an_erasure_is_not_called_complete_if_the_search_for_new_data_fails(serve, node, code):
    agent = serve(node)
    agent.owners.errors = {"subject.has_data": ApiError(503, code, "failed")}
    with refused(503):
        agent.erase()


def test_a_large_erasure_responds_once_the_data_is_gone(agent, node):
    append(node, OWN, ["secret"] * 300)
    assert agent.erase() == COMPLETE
    assert count_rows(node, "entries") == 0


def test_an_unfinished_removal_is_reported_as_pending_within_the_timeout(agent, node, monkeypatch):
    monkeypatch.setattr(sweeper, "step", lambda store: None)
    append(node, OWN, ["secret"] * 300)
    assert agent.erase("ann?timeout=1.5s") == INCOMPLETE
    assert 0.75 <= agent.took_s < 1
    assert agent.erasure_status() == INCOMPLETE
    assert agent.took_s < 0.1


def test_an_erasure_is_pending_until_the_other_regions_confirm_it(serve, node):
    world = node.world
    start_peer(node)
    world.isolate("us/1")
    agent = serve(node)
    waiting = {"complete": False, "confirmed": ["eu/1"], "pending": ["us/1"], **LIMITS}
    assert agent.erase() == waiting
    assert agent.took_s < 0.1
    assert agent.erasure_status("ann?wait=1s") == waiting
    assert 1 <= agent.took_s < 1.3
    world.cut.clear()
    assert agent.erasure_status("ann?wait=30s") == {"complete": True, "confirmed": ["eu/1", "us/1"], "pending": [], **LIMITS}
    assert agent.took_s < 10


def test_an_erasure_is_pending_while_a_region_is_undiscovered(serve, node):
    agent = serve(node)
    agent.status.undiscovered = lambda collection: ["region us"]
    assert agent.erase() == {"complete": False, "confirmed": ["eu/1"], "pending": ["region us"], **LIMITS}


def test_an_erasure_is_pending_until_an_external_index_has_followed(serve, node):
    agent = serve(node)
    agent.service.copies_are_current = lambda partitions: asyncio.sleep(0, result=False)
    assert agent.erase() == INCOMPLETE
    assert agent.took_s < 0.1
    agent.service.copies_are_current = lambda partitions: asyncio.sleep(0, result=True)
    assert agent.erasure_status() == COMPLETE


def test_an_erasure_that_was_never_requested_is_not_found(serve, node):
    agent = serve(node)
    agent.erase("bob")
    with refused(404):
        agent.erasure_status()


@pytest.mark.parametrize("partition", [0, 1, PARTITIONS - 1])
def test_an_erasure_is_pending_while_a_partition_lacks_the_request(agent, node, partition):
    others = [replica for replica in node.store.replicas() if replica.partition != partition]
    run(node, lambda: [records.request_erasure(replica, "ann", []) for replica in others])
    assert agent.erasure_status() == INCOMPLETE | WITHOUT_NAMESAKE


def test_an_erasure_is_known_as_soon_as_one_partition_has_it(agent, node):
    request_erasure(node)
    assert agent.erasure_status() == INCOMPLETE | WITHOUT_NAMESAKE


# -- erasures that continue after their request


@pytest.fixture
def leader(serve, node):
    """An agent that resumes erasures, and has a document of `ann`."""
    agent = serve(node)
    put(node, OWN, text="secret")
    agent.resuming = agent.loop.create_task(agent.api.resume_erasures())
    return agent


def interrupt_erasure(agent):
    agent.owners.errors = {"erase": ApiError(503, "storage_unavailable", "failed")}
    with refused(503):
        agent.erase()


def test_an_interrupted_erasure_is_resumed_until_it_succeeds(leader):
    interrupt_erasure(leader)
    leader.wait(10)
    assert leader.erasure_status() == INCOMPLETE | WITHOUT_NAMESAKE
    leader.owners.errors = None
    assert leader.erasure_status("ann?wait=10s") == COMPLETE


def test_a_resumed_erasure_gets_more_time_than_its_request_had(leader):
    leader.owners.latency_s = 10
    with refused(503):
        leader.erase()
    leader.wait(20)
    assert leader.node.read(OWN) == {}


def test_an_erasure_that_hangs_does_not_hold_up_the_next(leader, monkeypatch):
    node = leader.node
    accepted = [Intent(subject, "key", node.world.now) for subject in ("abe", "ann")]
    run(node, lambda: intents.record(node.store, accepted))
    call = leader.owners.call

    def hang_for_abe(partition, operation, query, deadline):
        leader.owners.lost_partitions = [partition] if query.subject == "abe" else []
        return call(partition, operation, query, deadline)

    monkeypatch.setattr(leader.owners, "call", hang_for_abe)
    leader.wait(api.RESUME_TIMEOUT_S + 10)
    assert node.read(OWN) == {}


def test_an_erasure_is_not_resumed_by_a_replica_that_is_catching_up(leader):
    node = leader.node
    interrupt_erasure(leader)
    leader.owners.errors = None
    run(node, lambda: node.store.set_flag(JOINING))
    leader.wait(10)
    assert node.read(OWN) == {"text": "secret"}


@pytest.mark.parametrize("delay_s", [0, 1])
def test_a_resumed_erasure_spares_writes_after_a_request_that_has_arrived(leader, delay_s):
    node = leader.node
    interrupt_erasure(leader)
    leader.owners.errors = None
    node.world.now += delay_s
    request_erasure(node)
    put(node, OWN, text="again")
    assert leader.erasure_status("ann?wait=10s")["written_again"]


def test_a_repeated_erasure_removes_what_was_written_until_it_is_due(leader):
    assert leader.erase("ann?repeat_after=8s") == INCOMPLETE
    put(leader.node, OWN, text="late reply")
    leader.wait(8)
    assert leader.node.read(OWN) == {"text": "late reply"}
    assert leader.erasure_status("ann?wait=8s") == COMPLETE


def test_an_overdue_repeat_spares_what_was_written_after_its_time(leader):
    node = leader.node
    leader.erase("ann?repeat_after=8s")
    put(node, OWN, text="late reply")
    node.world.now += 60
    put(node, OWN, greeting="I am back")
    assert leader.erasure_status("ann?wait=8s")["written_again"]
    assert node.read(OWN) == {"greeting": "I am back"}


def test_a_repeat_that_another_replica_must_start_is_pending_until_a_later_erasure(leader):
    node = leader.node
    leader.erase("ann?repeat_after=60s")
    run(node, lambda: node.store.clear_flag(intents.read(node.store)[0].flag))
    assert leader.erase() == INCOMPLETE
    node.world.now += 61
    assert leader.erasure_status() == INCOMPLETE
    assert leader.erase() == COMPLETE


def test_an_erasure_can_be_repeated_after_a_day_at_most(serve, node):
    agent = serve(node)
    assert agent.erase("ann?repeat_after=86400s") == INCOMPLETE
    with refused(400):
        agent.erase("ann?repeat_after=86401s")


def test_the_messages_of_earlier_releases_are_understood():
    assert api.SubjectQuery([3], "ann") == decode(encode([[3], "ann"]), type=api.SubjectQuery)
    assert api.WrittenQuery("chats", "ann", 1.5, [3]) == decode(encode(["chats", "ann", 1.5, [3]]), type=api.WrittenQuery)
    assert not decode(encode([True, False, []]), type=api.ErasurePart).is_removing
