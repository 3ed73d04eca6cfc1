"""Data reaches a cell before the request of an erasure that its former cell has carried out."""

import time

import pytest

from agent.documents.api.subjects import SubjectQuery
from agent.documents.replication.core.partitions import PARTITIONS
from agent.roleplay.cells.moves import recovery
from tests.roleplay.sim.cells.test_ownership import place
from tests.roleplay.sim.cells.test_same_chat_id import move_user
from tests.roleplay.sim.cells.world import neighbours


def erase_without(agent, absent, subject):
    """Erase while a cell is cut off. Returns a function that delivers the request there."""
    world = agent.world
    world.sleep(0.01)
    world.cut_off.add(absent)
    agent.request("DELETE", f"subjects/{subject.replace('/', '%2F')}", user_only="false")
    world.cut_off.clear()
    world.sleep(0.01)
    erased_at = agent.erased_at(subject)
    query = SubjectQuery(list(range(PARTITIONS)), subject, "key", since=erased_at, time=erased_at)
    return lambda: world[absent].call("erase", query)


@pytest.mark.parametrize("chat", ["ann/new", "f3a9", "chats/f3a9"])
def test_returned_user_keeps_her_new_chat(world, eu, us, chat):
    eu.say(chat, "old life")
    deliver = erase_without(eu, "us", "ann")
    place(eu, "ann", "eu")
    eu.say(chat, "new life")
    move_user(eu, "ann", "us")
    deliver()
    assert (eu.texts(chat), world.holders("new life")) == (["new life"], {"us"})


def test_group_chat_keeps_only_what_followed_the_erasure(eu):
    eu.say("inn", "old life")
    eu.say("inn", "hello", "bob")
    deliver = erase_without(eu, "us", "ann")
    eu.say("inn", "new life")
    assert eu.move("inn", "us")["complete"]
    deliver()
    assert eu.texts("inn") == ["hello", "new life"]


@pytest.mark.parametrize(
    ("subject", "document", "query"),
    [("ann", "77c1", {"subject": "ann"}), ("acme/ann", "acme/ann/diary", {})],
    ids=["tagged", "below a name with a slash"],
)
def test_returned_user_keeps_her_new_document(eu, subject, document, query):
    deliver = erase_without(eu, "us", subject)
    eu.request("POST", f"subjects/{subject.replace('/', '%2F')}/return")
    eu.put(document, "new life", **query)
    assert eu.move(document.partition("/")[0], "us")["complete"]
    deliver()
    assert eu.get(document) == "new life"


def test_merge_keeps_what_followed_the_erasure(world, eu, us):
    eu.say("inn", "hello", "bob")
    backup = eu.backup()
    eu.move("inn", "us")
    world.cut_off.add("eu")
    restored = world.start("eu", backup, is_restored=True)
    deliver = erase_without(restored, "us", "ann")
    world.cut_off.add("eu")
    restored.say("inn", "new life")
    world.cut_off.clear()
    world.tick(recovery, 2)
    assert world.holders("new life") == {"us"}
    deliver()
    assert us.texts("inn") == ["hello", "new life"]


def test_merge_keeps_the_chats_of_a_persona_whose_namesake_was_erased(world, eu, us):
    eu.say("ann/1", "hello")
    backup = eu.backup()
    eu.move("ann", "us")
    world.cut_off.add("eu")
    restored = world.start("eu", backup, is_restored=True)
    restored.say("ann/1", "cut off")
    world.sleep(0.01)
    us.request("DELETE", "subjects/mira", user_only="true")
    world.cut_off.clear()
    restored.home_of("ann")
    world.sleep(0.5)
    assert us.texts("ann/1") == ["hello", "cut off"]


def test_persona_is_erased_although_a_move_has_brought_its_erasure(world, eu, us):
    user, newcomer = neighbours("mira", 2)
    us.say(f"{user}/1", "secret", user)
    deliver = erase_without(eu, "us", "mira")
    eu.request("POST", "subjects/mira/return")
    eu.put("mira")
    eu.say(f"{newcomer}/1", "afterwards", newcomer)
    for name in ("mira", newcomer):
        assert eu.move(name, "us")["complete"]
    deliver()
    assert us.texts(f"{user}/1") == []
    world.sleep(1)  # the log is scrubbed in steps
    assert (world.holders("secret"), us.texts(f"{newcomer}/1")) == (set(), ["afterwards"])


def test_a_deletion_and_a_return_hold_after_a_move(world, eu, us):
    eu.say("ann/inn", "old life")
    eu.request("DELETE", "subjects/ann")
    eu.request("POST", "subjects/ann/return")
    world.sleep(1)
    job = {"pilotfish-started": int(time.time() * 1000)}
    place(eu, "ann", "eu")
    eu.put("ann/draft")
    eu.say("ann/inn", "new life")
    world.sleep(1)
    eu.request("DELETE", "documents/notes/ann/draft")
    eu.request("DELETE", "personas/mira/conversations", conversation="ann/inn")
    move_user(eu, "ann", "us")
    greeting = {"conversation": "ann/inn", "author": "mira", "content": "Welcome"}
    assert us.attempt("PUT", "documents/notes/ann/draft", {"text": "late"}, **job)["error"] == "deleted"
    assert eu.attempt("POST", "personas/mira/messages", greeting, **job)["error"] == "conversation_deleted"
    eu.request("POST", "personas/mira/messages", greeting)
    assert world.holders("Welcome") == {"us"}


def test_a_return_that_another_cell_is_told_of_reaches_the_users_home(world, eu, us):
    us.say("ann/inn", "old life")
    eu.request("DELETE", "subjects/ann")
    world.sleep(1)
    place(eu, "ann", "us")
    eu.request("POST", "subjects/ann/return")
    us.put("ann", "new profile")
    assert eu.get("ann") == "new profile"
