"""One user's undecodable rows fail no listing of other users' data."""

import sqlite3
from contextlib import closing, contextmanager

import httpx
import pytest

from agent.documents.storage.sqlite import FILE_NAME
from pilotfish import Sidecar, SidecarError
from tests.harness.agent import AgentProcess
from tests.harness.documents.webhook_receiver import receiving

DAMAGE = {
    "entries": "UPDATE partition_entries SET data = x'c1' WHERE document LIKE '%ann%'",
    "versions": "UPDATE partition_documents SET version = x'c1' WHERE id LIKE '%ann%'",
}
NOTES = ["ann/1", "ann/2", "ann/3", "bob/1", "ann/4", "cay/1", "ann/5"]
INTACT = ["bob/1", "cay/1"]


@contextmanager
def running(folder, *indexes, **settings):
    collections = {"notes": {"indexes": ["rank"]}, "drafts": {"indexes": list(indexes)}}
    documents = {"data": str(folder), "collections": collections, **settings}
    config = {"api": {"listen": "127.0.0.1:0", "timeout": "60s"}, "documents": documents}
    with (
        AgentProcess(config) as agent,
        Sidecar(agent.addresses["api"][0], timeout_s=60) as sidecar,
        httpx.Client(base_url=f"http://{agent.addresses['api'][0]}/v1", timeout=60, trust_env=False) as http,
    ):
        agent.expected_errors = ("msgspec.DecodeError", "delivering notes/bob/annex")
        yield sidecar, http


def damage(folder, kind):
    with closing(sqlite3.connect(folder / FILE_NAME)) as database, database:
        assert database.execute(DAMAGE[kind]).rowcount


@pytest.fixture(scope="module", params=DAMAGE)
def clients(request, tmp_path_factory):
    folder = tmp_path_factory.mktemp("damaged")
    with running(folder) as (sidecar, _):
        for rank, name in enumerate(NOTES):
            for collection in ("notes", "drafts"):
                sidecar.documents.document(collection, name).put({"rank": rank})
        mira = sidecar.persona("mira")
        for user in ("ann", "bob"):
            mira.add_message(f"{user}/inn", user, "Hello")
            mira.relate(user, {"trust": 0.5})
        mira.add_message("ann/inn", "bob", "May I join?")
        mira.add_message("bob/annex", "bob", "This one is damaged too.")
    damage(folder, request.param)
    with running(folder, "rank") as started:
        yield started


def all_pages(fetch, field="documents"):
    page = {"more": True, "cursor": ""}
    names = []
    while page["more"]:
        page = fetch(page["cursor"]).raise_for_status().json()
        names += [item["id"] for item in page[field]]
    return names


@pytest.mark.parametrize("limit", [1, 2, 100])
def test_listings_leave_damaged_documents_out(clients, limit):
    _, http = clients

    def listed(path, field, **query):
        return all_pages(lambda after: http.get(path, params={"limit": limit, "after": after, **query}), field)

    assert sorted(listed("/documents/notes", "documents")) == INTACT
    assert listed("/personas/mira/conversations", "conversations", all_users="true") == ["bob/inn"]
    assert listed("/users/bob/conversations", "conversations") == ["bob/inn"]


@pytest.mark.parametrize("collection", ["notes", "drafts"], ids=["indexed before", "indexed afterwards"])
def test_queries_leave_damaged_documents_out(clients, collection):
    sidecar, _ = clients
    assert [found.id for found in sidecar.documents.query(collection, order_by="rank")] == INTACT


def test_relationships_and_recent_chats_leave_damaged_documents_out(clients):
    sidecar, _ = clients
    assert list(sidecar.persona("mira").relationships(all_users=True)) == ["bob"]
    assert [chat.id for chat in sidecar.recent_conversations("bob")] == ["bob/inn"]


def test_damage_is_reported_and_never_looks_like_a_deletion(clients):
    sidecar, _ = clients
    assert list(sidecar.documents.scan("notes", prefix="ann/")) == []
    assert "notes/ann/5" in str(sidecar.documents.status()["failures"])
    note = sidecar.documents.document("notes", "ann/1")
    for read in (note.get, lambda: next(note.watch())):
        with pytest.raises(SidecarError) as failure:
            read()
        assert failure.value.status == 500


@pytest.mark.slow
@pytest.mark.parametrize("kind", DAMAGE)
def test_a_webhook_passes_a_damaged_document(tmp_path, kind):
    with receiving() as receiver:
        webhooks = {"app": receiver.settings}
        receiver.status_for = lambda data: 503 if data["id"] == "bob/annex" else 200
        with running(tmp_path, webhooks=webhooks) as (sidecar, _):
            for name in ("bob/annex", "bob/1"):
                sidecar.documents.document("notes", name).put({"rank": 1})
            receiver.wait("document.changed", id="bob/1")
        damage(tmp_path, kind)
        with running(tmp_path, webhooks=webhooks) as (sidecar, _):
            sidecar.documents.document("notes", "bob/2").put({"rank": 2})
            receiver.wait("document.changed", id="bob/2")
