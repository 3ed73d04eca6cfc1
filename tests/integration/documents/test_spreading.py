"""Personas of the first layout move to their users' partitions, while the agents serve them."""

import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace

import pytest

from agent.cli.main import main
from pilotfish import Conflict, Update
from tests.harness.documents import unspread_agent
from tests.harness.documents.regions import DocumentRegions
from tests.harness.postgres.server import PostgresServer
from tests.harness.wait import wait_until
from tests.integration.documents.test_webhooks import receiving

USERS = [f"user_{number}" for number in range(8)]


class Upgraded(DocumentRegions):
    def start(self, name, **options):
        environ = {"HOLD_SWEEP": str(self.directory / "hold")}
        return super().start(name, wrapper=(sys.executable, unspread_agent.__file__), environ=environ, **options)

    @contextmanager
    def without_sweep(self):
        (self.directory / "hold").touch()
        yield
        (self.directory / "hold").unlink()

    def spread(self, name):
        def attempt():
            try:
                return self.client(name).documents.spread_personas()
            except Conflict:  # a replica has yet to report
                return None

        wait_until(attempt, "spreading to begin")

    def wait_moved(self):
        stores = [name for name in self.agents if not self.is_client(name)]
        wait_until(lambda: all(self.status(name)["personas"] == "by_user" for name in stores), "the sweep", 180)


def fill(client):
    mira = client.persona("mira")
    shared = {"id": "old", "content": "from version 0.2", "importance": 0.9, "time": 1, "user": "user_1"}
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
    mira.remember("Fears the sea", id="lore")
    mira.feel({"joy": 0.5})
    client.documents.document("personas", "mira/memories").update(Update().set(["memories", "old"], shared), subject="user_1")
    long = Update()
    for number in range(700):
        long.append("messages", {"id": str(number), "author": "bard", "content": "la", "reply_to": None, "time": 0}, id=str(number))
    client.documents.document("personas", "mira/conversations/tavern").update(long)


def everything(client):
    mira = client.persona("mira")
    return {
        "listed": [(one.id, one.metadata, one.message_count) for one in mira.conversations()],
        "of user": [one.id for one in mira.conversations(user="user_2")],
        "memories": sorted((replace(memory, score=0) for memory in mira.recall(100)), key=lambda memory: memory.id),
        "about user": [memory.id for memory in mira.recall(user="user_1", lore=True)],
        "similar": [memory.id for memory in mira.recall(embedding=[1, 1], user="user_3")],
        "export": client.documents.export("user_1").documents,
        "histories": [mira.history(name, 1000) for name in ("user_0/1", "user_5/1", "tavern", "deleted")],
        "relationship": mira.relationships("user_4"),
        "relationships": mira.relationships(),
        "emotions": mira.emotions(),
    }


def test_everything_reads_the_same_before_during_and_after_the_move(tmp_path, capsys):
    with receiving() as receiver, Upgraded(tmp_path, "eu", relayed=False, documents={"webhooks": {"app": receiver.settings}}) as regions:
        client = regions.client("eu")
        fill(client)
        before = everything(client)
        main(["documents", "status", "--api", regions.api("eu")])
        assert "spread-personas" in capsys.readouterr().out
        receiver.status_for = lambda data: 500 if data.get("conversation") == "user_6/2" else 200
        client.persona("mira").add_message("user_6/2", "user_6", "Not delivered yet")
        before["listed"].insert(-1, ("user_6/2", {}, 1))
        with regions.without_sweep():
            regions.spread("eu")
            assert everything(client) == before and regions.status("eu")["personas"] == "moving"
            regions.agents["eu"].kill()
            regions.start("eu")
        regions.wait_moved()
        assert everything(client) == before

        receiver.status_for = lambda data: 200
        wait_until(lambda: "Not delivered yet" in receiver.texts(), "the event from the conversation's new place")
        assert not [data for _, data in receiver.events if data.get("deleted") and data["conversation"] != "deleted"]
        assert {data["conversation"] for kind, data in receiver.events if kind == "conversation.deleted"} <= {"deleted"}
        listed = {one.id for one in client.documents.scan("personas", prefix="mira/conversations/user_6")}
        assert listed == {"mira/conversations/user_6/1", "mira/conversations/user_6/2"}

        mira = client.persona("mira")
        mira.relate("user_4", {"trust": -0.25})
        assert mira.relationships("user_4") == {"user_4": {"trust": 0.75}}
        assert client.documents.erase("user_1").complete
        assert not client.documents.export("user_1").documents and not mira.history("user_1/1") and not mira.recall(user="user_1")
        assert client.documents.erase("mira").complete
        assert not any(everything(client)[part] for part in ("listed", "memories", "relationships", "emotions"))


def test_an_undelivered_message_is_sent_although_its_conversation_has_yet_to_move(tmp_path):
    with receiving() as receiver, Upgraded(tmp_path, "eu", relayed=False, documents={"webhooks": {"app": receiver.settings}}) as regions:
        receiver.status_for = lambda data: 500
        regions.client("eu").persona("mira").add_message("ann/1", "ann", "Not delivered yet")
        wait_until(lambda: receiver.refused, "the first attempt")
        with regions.without_sweep():
            regions.spread("eu")
            refused_before = len(receiver.refused)
            wait_until(lambda: len(receiver.refused) > refused_before, "another attempt")
            receiver.status_for = lambda data: 200
            assert receiver.wait("conversation.changed", conversation="ann/1")["deleted"] == []
        assert receiver.texts()[0] == "Not delivered yet"


@pytest.mark.slow
def test_writes_through_every_agent_survive_the_move(tmp_path):
    names = "eu-client", "eu", "eu-2", "us"
    with PostgresServer() as server, Upgraded(tmp_path, *names, postgres={"eu": server.url()}, relayed=False) as regions:
        fill(regions.client("eu"))
        wait_until(lambda: everything(regions.client("us")) == everything(regions.client("eu")), "replication")

        def chat(index):
            user, mira = USERS[index], regions.client(names[index % len(names)]).persona("mira")
            for number in range(25):
                if index == 0 and number == 5:
                    regions.spread("eu")
                mira.add_message(f"{user}/1", user, str(number), id=str(number))
                mira.remember(str(number), user=user)
                mira.relate(user, {"talks": 1 / 32})

        with ThreadPoolExecutor(len(USERS)) as pool:
            list(pool.map(chat, range(len(USERS))))
        regions.wait_moved()

        def is_whole(mira, user):
            has_messages = [message.id for message in mira.history(f"{user}/1")] == ["question", "reply", *map(str, range(25))]
            has_memories = len(mira.recall(100, user=user)) == 26 + (user == "user_1")
            return has_messages and has_memories and mira.relationships(user) == {user: {"trust": 1, "talks": 25 / 32}}

        for name in names:
            mira = regions.client(name).persona("mira")
            wait_until(lambda mira=mira: all(is_whole(mira, user) for user in USERS), f"everything at {name}")


@pytest.mark.slow
def test_region_that_was_cut_off_loses_nothing_and_revives_nothing(tmp_path):
    with Upgraded(tmp_path, "eu", "us") as regions:
        eu, us = regions.client("eu"), regions.client("us")
        fill(eu)
        wait_until(lambda: everything(us) == everything(eu), "replication")
        regions.cut()
        regions.spread("eu")
        eu.persona("mira").delete_message("user_0/1", "question")
        eu.persona("mira").relate("user_0", {"trust": -0.5})
        eu.documents.erase("user_2", wait_s=0)
        for user in ("user_0", "user_2"):
            us.persona("mira").add_message(f"{user}/1", "mira", "Meanwhile", id="late")
            us.persona("mira").remember("Meanwhile", id=f"{user}/late", user=user)
            us.persona("mira").relate(user, {"trust": -0.25})
        regions.heal()
        us.documents.document("personas", "mira", max_staleness_s=0).get()

        def outcome(client):
            mira = client.persona("mira")
            histories = [[message.id for message in mira.history(f"{user}/1")] for user in ("user_0", "user_2")]
            memories = [sorted(memory.id for memory in mira.recall(user=user)) for user in ("user_0", "user_2")]
            return histories, memories, mira.relationships("user_0")["user_0"], mira.relationships("user_2")["user_2"]

        expected = [["reply", "late"], []], [["user_0/late", "user_0/name"], []], {"trust": 0.25}, {}
        wait_until(lambda: outcome(eu) == outcome(us) == expected, "both regions to agree")
