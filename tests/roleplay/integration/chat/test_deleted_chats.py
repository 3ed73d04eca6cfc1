"""A deleted chat can be used again and stays its user's, also after version 0.4 has hidden it."""

import sqlite3
import time
from contextlib import closing, contextmanager

import msgspec
import pytest

from agent.documents.replication.core.positions import IndexState, Position
from pilotfish import Conflict, Sidecar
from tests.harness.agent import AgentProcess
from tests.harness.wait import wait_until

USERS = ("user_7", "42", "0000123", "ann@example.com")


@contextmanager
def running(folder, **settings):
    config = {"api": {"listen": "127.0.0.1:0"}, "documents": {"data": str(folder), **settings}}
    with AgentProcess(config) as agent, Sidecar(agent.addresses["api"][0], timeout_s=30) as sidecar:
        yield sidecar


def query(folder, statement, *parameters):
    with closing(sqlite3.connect(folder / "documents.sqlite")) as database, database:
        return database.execute(statement, parameters).fetchall()


def test_deleted_chat_is_written_again_and_erased_after_the_collector_has_run(tmp_path):
    with running(tmp_path, history="1s") as sidecar:
        mira = sidecar.persona("mira")
        for user in USERS:
            mira.add_message(f"{user}/1", "mira", "Hello")
            mira.delete_conversation(f"{user}/1")
            mira.delete_conversation(f"{user}/1")
            mira.add_message(f"{user}/1", user, "Again")
        sidecar.documents.document("sessions", "brief").put({"n": 1}, ttl_s=0.1)
        wait_until(lambda: not query(tmp_path, "SELECT 1 FROM partition_documents WHERE id = 'brief'"), "the collector")
        for user in USERS:
            assert [message.content for message in mira.history(f"{user}/1")] == ["Again"]
            assert sidecar.documents.erase(user, wait_s=20).complete
            assert not mira.history(f"{user}/1")


def test_hidden_chats_return_to_their_users(tmp_path):
    with running(tmp_path) as sidecar:
        for user in ("0000123", "0000124"):
            sidecar.persona("mira").add_message(f"{user}/1", "mira", "Hello")
    query(tmp_path, "UPDATE partition_entries SET subject = NULL WHERE subject LIKE '_0000%'")
    for part, data in query(tmp_path, "SELECT part, data FROM positions"):
        position = msgspec.msgpack.decode(data, type=Position)
        former = msgspec.structs.replace(position, indexes=dict.fromkeys(position.indexes, IndexState("w1", None)))
        query(tmp_path, "UPDATE positions SET data = ? WHERE part = ?", msgspec.msgpack.encode(former), part)

    with running(tmp_path) as sidecar:
        assert sidecar.documents.erase("0000123", wait_s=20).complete
        assert not sidecar.persona("mira").history("0000123/1")
        chats = wait_until(lambda: list(sidecar.recent_conversations("0000124")), "the repair")
        assert [chat.id for chat in chats] == ["0000124/1"]


def fill(persona, conversation, count):
    messages = [{"id": f"m{number}", "author": "ann", "time": 1.7e9 + number, "content": f"word {number}"} for number in range(count)]
    persona.import_messages(conversation, messages, restore=True)


def test_long_chat_is_exported_deleted_and_used_again(tmp_path):
    with running(tmp_path) as sidecar:
        mira = sidecar.persona("mira")
        fill(mira, "ann/1", 1200)
        (exported,) = sidecar.documents.export("ann").documents
        assert [message["id"] for message in exported["value"]["messages"]] == [f"m{number}" for number in range(1200)]
        assert sidecar.search_messages("ann", "word")
        mira.delete_conversation("ann/1")
        assert not mira.history("ann/1")
        assert not sidecar.search_messages("ann", "word")
        assert not list(sidecar.recent_conversations("ann"))
        mira.add_message("ann/1", "ann", "Again", id="m1199")
        assert [message.content for message in mira.history("ann/1")] == ["Again"]
        assert [chat.message_count for chat in sidecar.recent_conversations("ann")] == [1]


def late_writes(mira):
    reply = {"id": "r", "author": "mira", "time": time.time(), "content": "Elm Street", "reply_to": "bob/hello"}
    return [
        lambda: mira.add_message("ann/1", "mira", "Elm Street, noted"),
        lambda: mira.add_message("ann/new", "Mira", "We miss you", user="ann"),
        lambda: mira.add_message("tavern", "Bard", "She has left", user="ann", reply_to="bob/hello"),
        lambda: mira.add_message("tavern", "Bard", payload={"role": "assistant", "content": "She has left"}, user="ann"),
        lambda: mira.import_messages("tavern", [{**reply, "id": "s", "reply_to": None, "user": "ann"}]),
        lambda: mira.set_character(prompt="Knows Elm Street", user="ann"),
        lambda: mira.add_message("tavern", "mira", "Ann lives on Elm Street", user="ann"),
        lambda: mira.import_messages("tavern", [reply], user="ann"),
        lambda: mira.set_conversation_metadata("ann/1", {"title": "Elm Street"}),
        lambda: mira.patch_conversation_metadata("tavern", {"guest": "Ann"}, user="ann"),
        lambda: mira.remember("Lives on Elm Street", user="ann"),
        lambda: mira.relate("ann", {"trust": 0.1}),
    ]


def erase_in_mid_turn(sidecar):
    mira = sidecar.persona("mira")
    mira.add_message("tavern", "bob", "Hello", id="bob/hello")
    mira.add_message("ann/1", "ann", "I live on Elm Street")
    assert sidecar.documents.erase("ann", wait_s=20).complete
    return mira


def test_a_turn_cannot_store_an_erased_user_again_until_they_return(tmp_path):
    returns = [
        lambda: mira.add_message("ann/1", "ann", "I am back"),
        lambda: mira.add_message("tavern", "ann", "I am back"),
        lambda: mira.add_message("cellar", "Ann Smith", "I am back", user="ann"),
        lambda: mira.add_message("tavern", "Ann", payload={"role": "user", "content": "I am back"}, user="ann", reply_to="bob/hello"),
        lambda: sidecar.documents.readmit("ann"),
    ]
    with running(tmp_path) as sidecar:
        for come_back in returns:
            mira = erase_in_mid_turn(sidecar)
            for write in late_writes(mira):
                with pytest.raises(Conflict, match="user_erased"):
                    write()
            mira.remember("Likes dice", user="bob")
            assert sidecar.documents.erasure("ann").complete
            come_back()
            for write in late_writes(mira):
                write()
            assert len(mira.recall(user="ann")) == 1


def test_the_fence_survives_a_restart(tmp_path):
    with running(tmp_path) as sidecar:
        erase_in_mid_turn(sidecar)
    with running(tmp_path) as sidecar, pytest.raises(Conflict, match="user_erased"):
        sidecar.persona("mira").remember("Lives on Elm Street", user="ann")


def test_late_write_reopens_an_erasure_and_a_repeat_removes_it_after_a_restart(tmp_path):
    with running(tmp_path) as sidecar:
        mira = sidecar.persona("mira")
        fill(mira, "ann/1", 600)
        assert sidecar.documents.erase("ann", wait_s=20).complete
        sidecar.documents.readmit("ann")
        sidecar.documents.document("notes", "ann").put({"street": "Elm"})
        erasure = sidecar.documents.erasure("ann")
        assert (erasure.complete, erasure.written_again, erasure.pending) == (False, True, [])
        assert sidecar.documents.erase("ann", wait_s=0, repeat_after_s=3600).pending
        mira.add_message("ann/1", "ann", "I live on Elm Street")
    query(tmp_path, "UPDATE flags SET value = ? WHERE name LIKE 'erasure %'", str(time.time()))
    with running(tmp_path) as sidecar:
        assert sidecar.documents.erasure("ann", wait_s=40).complete
        assert sidecar.documents.export("ann").documents == []


def test_a_personas_messages_do_not_pass_for_the_return_of_its_namesake(tmp_path):
    with running(tmp_path) as sidecar:
        mira = sidecar.persona("mira")
        mira.add_message("mira/1", "mira", "I live on Elm Street", user="mira")
        assert sidecar.documents.erase("mira", wait_s=20).complete
        mira.add_message("bob/1", "mira", "Welcome")
        with pytest.raises(Conflict, match="user_erased"):
            mira.remember("Lives on Elm Street", user="mira")
        mira.add_message("mira/1", "mira", "I am back", user="mira")
        mira.remember("Has returned", user="mira")


@pytest.mark.parametrize("length", [1, 300])
def test_earlier_work_does_not_store_a_deleted_message_again(tmp_path, length):
    with running(tmp_path) as sidecar:
        mira = sidecar.persona("mira")
        fill(mira, "ann/1", length)
        job = mira.since(time.time() - 1)
        job.add_message("ann/1", "mira", "Elm Street, noted", id="note")
        mira.delete_message("ann/1", "note")
        with pytest.raises(Conflict, match="deleted after the work"):
            job.add_message("ann/1", "mira", "Elm Street, noted", id="note")
        job.add_message("ann/1", "mira", "Something else", id="other")
        mira.add_message("ann/1", "mira", "A new note", id="note")
        assert [message.content for message in mira.history("ann/1")[-2:]] == ["Something else", "A new note"]


@pytest.mark.parametrize(("chat", "length"), [("ann/1", 1), ("tavern", 1), ("ann/long", 300)])
def test_a_deleted_chat_refuses_earlier_work_even_after_it_has_started_again(tmp_path, chat, length):
    writes = [
        lambda mira: mira.add_message(chat, "mira", "Elm Street, noted"),
        lambda mira: mira.add_message(chat, "narrator", "Ann walks to Elm Street", user="ann"),
        lambda mira: mira.import_messages(chat, [{"id": "old", "author": "ann", "time": time.time(), "content": "Elm Street"}]),
        lambda mira: mira.set_conversation_metadata(chat, {"title": "Elm Street"}, user="ann"),
    ]
    with running(tmp_path) as sidecar:
        mira = sidecar.persona("mira")
        for start_again in writes:
            job = mira.since(time.time() - 1)
            fill(mira, chat, length)
            mira.delete_conversation(chat)
            for attempt in ("deleted", "started again"):
                for write in writes:
                    with pytest.raises(Conflict, match="conversation_deleted"):
                        write(job)
                if attempt == "deleted":
                    assert (mira.history(chat), list(sidecar.conversations("ann"))) == ([], [])
                start_again(mira.since(time.time()))
            job.add_message("bob/1", "mira", "Welcome")
