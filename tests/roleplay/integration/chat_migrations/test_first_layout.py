"""Personas of the first layout move to their users' partitions before chat serves them."""

import signal
import sys
from contextlib import suppress
from itertools import count

import httpx
import pytest

from pilotfish import Update
from tests.harness.agent import AgentProcess
from tests.harness.documents import migrating_agent
from tests.harness.documents.regions import DocumentRegions
from tests.harness.documents.webhook_receiver import receiving
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until

USERS = [f"user_{number}" for number in range(8)]


def wrapped(migration):
    """The options of an agent that `migrating_agent` changes."""
    return {"wrapper": (sys.executable, migrating_agent.__file__), "environ": {"MIGRATION": migration}}


class Upgraded(DocumentRegions):
    """The agents write the first layout until `upgrade`."""

    def start(self, name, migration="first layout"):
        return super().start(name, **wrapped(migration))

    def upgrade(self, *names, migration=""):
        """Stop these agents, or all, and then start them."""
        for name in names or self.hosts:
            self.agents[name].stop()
        for name in names or self.hosts:
            self.start(name, migration)


def fill(client):
    mira = client.persona("mira")
    shared = {"id": "old", "content": "From the shared document", "importance": 0.9, "time": 1, "user": "user_1"}
    for user in USERS:
        mira.add_message(f"{user}/1", user, f"Hello from {user}", id="question")
        mira.add_message(f"{user}/1", "mira", f"Welcome, {user}", id="reply")
        mira.remember(f"Knows {user}", id=f"{user}/name", user=user, embedding=[1, len(user)])
        mira.relate(user, {"trust": 0.75})
        mira.relate(user, {"trust": 0.5})
    mira.add_alternative("user_0/1", "reply", "mira", "Go away")
    mira.set_conversation_metadata("user_0/1", {"title": "First"}, user="user_0")
    mira.add_message("deleted", "user_0", "Gone")
    mira.delete_conversation("deleted")
    mira.remember("Fears the sea", id="lore", lore=True)
    mira.feel({"joy": 0.5})
    client.documents.document("personas", "mira/memories").update(Update().set(["memories", "old"], shared), subject="user_1")
    long = Update()
    for number in range(700):
        long.append("messages", {"id": str(number), "author": "bard", "content": "la", "reply_to": None, "time": 0}, id=str(number))
    client.documents.document("personas", "mira/conversations/tavern").update(long)


def everything(client):
    """Without times, and without the IDs that the agent chooses."""
    mira = client.persona("mira")
    histories = [mira.history(name, 1000) for name in ("user_0/1", "user_5/1", "tavern", "deleted")]
    memories = [memory for user in (None, *USERS) for memory in mira.recall(100, user=user)]
    return {
        "listed": [(one.id, one.metadata, one.message_count) for one in mira.conversations(all_users=True)],
        "of user": [one.id for one in mira.conversations(user="user_2")],
        "memories": sorted((memory.id, memory.content, memory.user) for memory in memories),
        "about user": [memory.id for memory in mira.recall(user="user_1", lore=True)],
        "similar": [memory.id for memory in mira.recall(embedding=[1, 1], user="user_3")],
        "export": [document["id"] for document in client.documents.export("user_1").documents],
        "histories": [[(message.id, message.content, len(message.alternatives)) for message in history] for history in histories],
        "relationships": mira.relationships(all_users=True),
        "emotions": mira.emotions(),
    }


EVERYTHING = {
    "listed": [("tavern", {}, 700), ("user_0/1", {"title": "First"}, 2), *((f"{user}/1", {}, 2) for user in USERS[1:])],
    "of user": ["user_2/1"],
    "memories": [
        ("lore", "Fears the sea", None),
        ("old", "From the shared document", "user_1"),
        *((f"{user}/name", f"Knows {user}", user) for user in USERS),
    ],
    "about user": ["lore", "user_1/name", "old"],
    "similar": ["user_3/name"],
    "export": ["mira", "mira/conversations/user_1/1", "mira/memories"],
    "histories": [
        [("question", "Hello from user_0", 0), ("reply", "Go away", 2)],
        [("question", "Hello from user_5", 0), ("reply", "Welcome, user_5", 0)],
        [(str(number), "la", 0) for number in range(700)],
        [],
    ],
    "relationships": {user: {"trust": 1} for user in USERS},
    "emotions": {"joy": 0.5},
}


def test_the_first_request_after_the_upgrade_finds_everything(tmp_path):
    with Upgraded(tmp_path, "eu", relayed=False) as regions:
        fill(regions.client("eu"))
        regions.upgrade()
        client = regions.client("eu")
        assert everything(client) == EVERYTHING
        assert regions.status("eu")["personas"] == "by_user"
        wait_until(lambda: regions.agents["eu"].event("personas_migrated"), "the log's last word on it")
        listed = [one.id for one in client.documents.scan("personas", prefix="mira/conversations/user_6")]
        assert listed == ["mira/conversations/user_6/1"]

        mira = client.persona("mira")
        mira.relate("user_4", {"trust": -0.25})
        assert mira.relationships("user_4") == {"user_4": {"trust": 0.75}}
        assert client.documents.erase("user_1").complete
        assert not client.documents.export("user_1").documents and not mira.history("user_1/1") and not mira.recall(user="user_1")
        assert client.documents.erase_persona("mira").complete
        assert not any(everything(client)[part] for part in ("listed", "memories", "relationships", "emotions"))


def test_only_personas_wait_for_the_migration_and_the_log_shows_its_progress(tmp_path):
    with Upgraded(tmp_path, "eu", relayed=False) as regions:
        regions.client("eu").persona("mira").add_message("ann/1", "ann", "Hello")
        regions.upgrade(migration="hold")
        regions.client("eu").documents.document("notes", "ann").update(Update().set("text", "served"))
        progress = wait_until(lambda: regions.agents["eu"].event("personas_migrating"), "a report")
        assert (progress["documents"], progress["partitions_left"], regions.status("eu")["personas"]) == (0, 1, "moving")
        message = {"conversation": "ann/1", "author": "ann", "content": "Too early"}
        for method, path, body in (
            ("GET", "personas/mira/messages?conversation=ann/1&", None),
            ("POST", "personas/mira/messages?", message),
            ("GET", "users/ann/conversations?", None),
            ("GET", "documents/personas/mira/conversations/ann/1?", None),
            ("GET", "subjects/ann?", None),
        ):
            response = httpx.request(method, f"http://{regions.api('eu')}/v1/{path}timeout=0.2s", json=body, trust_env=False)
            assert response.json()["error"] in ("catching_up", "timeout"), path
        regions.upgrade()
        assert [message.content for message in regions.client("eu").persona("mira").history("ann/1")] == ["Hello"]


@pytest.mark.slow
def test_a_kill_after_any_commit_loses_nothing(tmp_path):
    """Each run gets one commit further than the last, so the kills fall both between a copy and its drop, and after the drop."""
    with Upgraded(tmp_path, "eu", relayed=False) as regions:
        fill(regions.client("eu"))
        regions.agents["eu"].stop()
        for commits in count(1):
            agent = AgentProcess(regions.config("eu"), **wrapped(f"kill {commits}"))
            with suppress(AssertionError):  # it may die before it is ready
                agent.start()
            wait_until(lambda agent=agent: agent.process.poll() or agent.event("personas_migrated"), "the kill, or the end")
            was_killed = agent.process.poll() == -signal.SIGKILL
            agent.kill()
            if not was_killed:
                break
        assert commits > 3
        regions.start("eu", migration="")
        assert everything(regions.client("eu")) == EVERYTHING


def test_webhooks_get_an_undelivered_message_and_no_deletion(tmp_path):
    with receiving() as receiver, Upgraded(tmp_path, "eu", relayed=False, documents={"webhooks": {"app": receiver.settings}}) as regions:
        receiver.status_for = lambda data: 500 if data.get("conversation") == "bob/1" else 200
        mira = regions.client("eu").persona("mira")
        mira.add_message("ann/1", "ann", "Delivered")
        wait_until(lambda: "Delivered" in receiver.texts(), "the first event")
        mira.add_message("bob/1", "bob", "Not delivered yet")
        regions.upgrade()
        assert len(regions.client("eu").persona("mira").history("bob/1")) == 1
        receiver.status_for = lambda data: 200
        wait_until(lambda: "Not delivered yet" in receiver.texts(), "the event from the conversation's new place")
        assert not [data for kind, data in receiver.events if kind == "conversation.deleted" or data.get("deleted")]


@pytest.mark.slow
def test_owners_and_regions_migrate_together(tmp_path):
    names = "eu-client", "eu", "eu-2", "us"
    with PostgresServer() as server, Upgraded(tmp_path, *names, postgres={"eu": server.url()}, relayed=False) as regions:
        fill(regions.client("eu"))
        regions.client("us").documents.document("personas", "mira", max_staleness_s=0).get()
        regions.upgrade("eu", "eu-2", "us", "eu-client")
        for name in names:
            assert everything(regions.client(name)) == EVERYTHING, name


@pytest.mark.slow
def test_region_that_was_cut_off_loses_nothing_and_revives_nothing(tmp_path):
    with Upgraded(tmp_path, "eu", "us") as regions:
        eu, us = regions.client("eu"), regions.client("us")
        fill(eu)
        us.documents.document("personas", "mira", max_staleness_s=0).get()
        regions.cut()
        regions.upgrade("eu")
        eu.persona("mira").delete_message("user_0/1", "question")
        eu.persona("mira").relate("user_0", {"trust": -0.5})
        eu.documents.erase("user_2", wait_s=0)
        for user in ("user_0", "user_2"):
            us.persona("mira").add_message(f"{user}/1", "mira", "Meanwhile", id="late")
            us.persona("mira").remember("Meanwhile", id=f"{user}/late", user=user)
            us.persona("mira").relate(user, {"trust": -0.25})
        regions.agents["us"].stop()
        regions.heal()
        regions.start("us", migration="")

        def outcome(client):
            mira = client.persona("mira")
            histories = [[message.id for message in mira.history(f"{user}/1")] for user in ("user_0", "user_2")]
            memories = [sorted(memory.id for memory in mira.recall(user=user)) for user in ("user_0", "user_2")]
            return histories, memories, mira.relationships("user_0")["user_0"], mira.relationships("user_2")["user_2"]

        expected = [["reply", "late"], []], [["user_0/late", "user_0/name"], []], {"trust": 0.25}, {}
        wait_until(lambda: outcome(eu) == outcome(us) == expected, "both regions to agree")
