"""The record of a subject's erasures, and which replicas it still waits for."""

import pytest

from agent.documents.erasure import records
from agent.documents.erasure.records import ErasureRequest, ErasureState
from agent.documents.keys import DocumentKey
from agent.documents.replica import ERASURES, Write
from agent.documents.replication.core.messages import Progress
from agent.documents.replication.core.roster import KnownReplica
from tests.documents.unit.erasure.stores import HOME, OWN, put, request_erasure, run

RECORD = DocumentKey(ERASURES, "ann")


class Record:
    """Its replicas are named `LINEAGE.COPY`."""

    def __init__(self, node):
        self.node = node
        self.replica = node.store.replica(HOME)

    def known(self, names, created=0.0, erasures=None):
        if erasures is None:
            erasures = self.node.store.confirmed_erasures()
        reports = [Progress(name, name, "us", name.partition(".")[0], created, None, {}, {}, {}, erasures) for name in names]
        return [KnownReplica(progress, 0.0, 0.0) for progress in reports]

    def request(self, *names):
        run(self.node, lambda: records.request_erasure(self.replica, "ann", self.known(names)))

    def acknowledge(self, name, *, lists_copy=True):
        lineage = name.partition(".")[0]

        def edit(editor):
            requests = [entry.id for entry, _ in records.requests_of(editor.document)]
            editor.set(("done", lineage), requests)
            if lists_copy:
                editor.set(("copies", lineage, name), requests)

        run(self.node, lambda: self.replica.write(RECORD, Write(edit)))

    def unconfirmed(self, *names, **progress):
        waiting = run(self.node, lambda: records.unconfirmed(self.replica, "ann", self.known(names, **progress)))
        return waiting and [known.progress.replica for known in waiting]

    def state(self, *names, subject="ann"):
        return run(self.node, lambda: records.erasure_state(self.replica, subject, self.known(names)))


@pytest.fixture
def record(node):
    return Record(node)


def test_a_request_concerns_the_stores_that_it_lists_or_that_existed():
    request = ErasureRequest(100.0, ["listed"])
    assert request.concerns("listed", 101.0)
    assert [request.concerns("other", created) for created in (99.0, 100.0, 101.0)] == [True, True, False]


def test_a_subject_that_was_never_erased_has_no_record(record):
    assert record.state("a") == (0.0, 0.0, frozenset(), False, False)
    assert record.unconfirmed("a") is None
    record.request("a")
    assert record.state("a", subject="bob") == (0.0, 0.0, frozenset(), False, False)


def test_the_state_has_the_latest_request_and_the_replicas_without_an_acknowledgement(record):
    world = record.node.world
    record.request()
    world.now += 10.5
    record.request("a", "b.1", "b.2")
    record.acknowledge("b.1")
    assert record.state("a", "b.1", "b.2") == ErasureState(world.now, world.now, frozenset({"a"}))


def test_each_request_needs_a_new_acknowledgement(record):
    for _ in range(2):
        record.request("a", "b")
        assert record.unconfirmed("a", "b") == ["a", "b"]
        record.acknowledge("a")
        assert record.unconfirmed("a", "b") == ["b"]


def test_a_replica_confirms_only_once_it_has_the_whole_record(record):
    record.request("a")
    before = dict(record.node.store.confirmed_erasures())
    record.acknowledge("a")
    assert record.unconfirmed("a", erasures={}) == record.unconfirmed("a", erasures=before) == ["a"]
    request_erasure(record.node, "bob")
    assert record.unconfirmed("a") == []


def test_a_request_alone_is_not_received_by_a_replica_that_reports_nothing(record):
    put(record.node, RECORD, request=ErasureRequest(1.0, []))
    assert record.unconfirmed("new", created=2.0, erasures={}) == ["new"]


def test_a_replica_that_was_created_later_need_not_acknowledge(record):
    record.request()
    assert record.unconfirmed("new", created=record.node.world.now + 1) == []
    assert record.unconfirmed("unknown") == ["unknown"]


def test_each_known_copy_of_a_store_must_acknowledge(record):
    record.request("a.1", "a.2")
    record.acknowledge("a.1")
    assert record.unconfirmed("a.1", "a.2") == ["a.1", "a.2"]
    assert record.unconfirmed("a.1") == []
    for name in ("a.2", "a.3"):
        record.acknowledge(name)
        assert record.unconfirmed("a.1", "a.2", "a.4") == []


def test_the_acknowledgement_of_a_release_that_lists_no_copies_counts(record):
    record.request("a")
    record.acknowledge("a", lists_copy=False)
    assert record.unconfirmed("a") == []


def test_a_retried_request_erases_nothing(node):
    request_erasure(node, key="key")
    put(node, OWN, text="again")
    request_erasure(node, key="key")
    assert node.read(OWN) == {"text": "again"}
