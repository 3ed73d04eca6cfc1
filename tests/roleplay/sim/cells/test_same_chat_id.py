"""Chats with the same ID under different personas each live in their own placed user's cell."""

from unittest.mock import patch

import pytest

from agent.roleplay.cells.moves import recovery
from tests.roleplay.sim.cells.test_detached_chats import listed, move
from tests.roleplay.sim.cells.test_ownership import counts, place, private_names


@pytest.fixture(autouse=True)
def users(eu):
    place(eu, "ann", "ap")
    place(eu, "bob", "us")


def move_user(agent, user, to):
    for name in (*private_names(agent, user), user):
        move(agent, name, to)


@pytest.mark.parametrize(("chat", "opener"), [("main", ""), ("main", "narrator"), ("chats/main", "luna")])
def test_each_chat_lives_and_moves_with_its_user(world, ap, eu, us, chat, opener):
    eu.say(chat, "her secret")
    if opener:
        eu.say(chat, "Welcome", opener, "luna")
    eu.say(chat, "his secret", "bob", "luna")
    assert "his secret" not in str(world.take("cells.move.install"))
    assert (world.holders("her secret"), world.holders("his secret")) == ({"ap"}, {"us"})
    move_user(ap, "ann", "eu")
    assert (world.holders("her secret"), world.holders("his secret")) == ({"eu"}, {"us"})
    move_user(us, "bob", "ap")
    assert (world.holders("her secret"), world.holders("his secret")) == ({"eu"}, {"ap"})
    for agent in world.agents.values():
        assert (agent.texts(chat), agent.texts(chat, "luna")[-1]) == (["her secret"], "his secret")
        assert listed(agent, "personas/luna/conversations?all_users=true") == listed(agent, "users/bob/conversations") == [chat]


def test_id_is_no_user_and_an_erasure_removes_only_her_chat(world, eu):
    eu.say("main", "her secret")
    eu.say("main", "his secret", "bob", "luna")
    assert counts(eu) == {"ap": (1, 2), "eu": (0, 0), "us": (1, 2)}
    eu.request("DELETE", "subjects/ann")
    assert (world.holders("her secret"), eu.texts("main", "luna")) == (set(), ["his secret"])


def test_her_own_chats_with_one_id_stay_one_name(world, eu):
    for persona in ("mira", "luna"):
        eu.say("main", "secret", persona=persona)
    assert (world.holders("secret"), private_names(eu, "ann")) == ({"ap"}, ["main"])


@pytest.mark.parametrize("others", [("cy",), ("bob", "cy"), ("main",)], ids=["unplaced user", "group", "user with that ID"])
def test_her_chat_leaves_an_id_that_others_use(world, eu, us, others):
    us.put("cy/profile")
    for author in others:
        us.say("main", "toast", author, "luna")
    eu.say("main", "secret")
    assert (world.holders("secret"), world.holders("toast")) == ({"ap"}, {"us"})


@pytest.mark.parametrize(("moved", "holders"), [("ann", [{"eu"}, {"ap"}]), ("main", [{"ap"}, {"eu"}])])
def test_later_chat_of_an_unplaced_user_does_not_take_hers(world, ap, us, moved, holders):
    us.put("cy/profile")
    us.say("main", "secret")
    us.say("main", "unplaced", "cy", "luna")
    move_user(ap, moved, "eu")
    assert [world.holders("secret"), world.holders("unplaced")] == holders


@pytest.mark.parametrize(
    "removal",
    [("DELETE", "documents/notes/main"), ("DELETE", "subjects/bob")],
    ids=["deleted", "erased"],
)
def test_her_chat_moves_with_her_after_his_document_with_its_id_has_gone(world, eu, removal):
    eu.say("main", "secret")
    eu.put("main", subject="bob")
    eu.request(*removal)
    move_user(world["ap"], "ann", "eu")
    assert world.holders("secret") == {"eu"}


def test_chat_from_before_his_placement_moves_with_him_after_hers_has_left(world, ap, us):
    us.put("cy/profile")
    us.say("main", "her secret")
    us.say("main", "his secret", "cy", "luna")
    place(us, "cy", "us")
    move_user(ap, "ann", "eu")
    assert us.request("GET", "users/cy/names", cell="ap")["names"] == ["main/@luna"]
    move(ap, "main/@luna", "us")
    assert (world.holders("her secret"), world.holders("his secret")) == ({"eu"}, {"us"})


def test_chat_whose_id_is_a_slash_moves_with_her(world, ap):
    ap.say("/", "secret")
    move_user(ap, "ann", "eu")
    assert world.holders("secret") == {"eu"}


def test_chat_without_a_tenancy_leaves_with_his_next_message(world, ap):
    ap.say("main", "her secret")
    with patch.object(ap.router, "admit_writer", None):
        ap.say("main", "his secret", "bob", "luna")
    ap.say("main", "more", "bob", "luna")
    world.sleep(1)
    assert (world.holders("her secret"), world.holders("his secret")) == ({"ap"}, {"us"})


def test_restored_home_of_the_id_learns_of_his_chat(world, ap):
    ap.say("main", "her secret")
    backup = ap.backup()
    ap.say("main", "his secret", "bob", "luna")
    ap = world.start("ap", backup, is_restored=True)
    world.tick(recovery, 4)
    assert (ap.texts("main"), ap.texts("main", "luna")) == (["her secret"], ["his secret"])


@pytest.mark.parametrize("chat", ["main", "chats/1"])
def test_context_has_his_memories_wherever_the_chat_is(ap, eu, chat):
    ap.say(chat, "Welcome", "mira")
    eu.remember("likes tea", user="bob")
    query = {"user": "bob", "query": "tea", "bytes": 1000, "conversation": chat}
    context = eu.request("POST", "personas/mira/context", query)
    assert [one["content"] for one in context["memories"]] == ["likes tea"]
