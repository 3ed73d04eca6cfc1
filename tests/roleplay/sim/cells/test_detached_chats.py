"""A placed user's private chat lives in her cell, also if its ID starts with another name."""

from unittest.mock import AsyncMock, patch
from urllib.parse import quote

import pytest
from msgspec import json

from agent.roleplay.cells.directory import census, placements
from agent.roleplay.cells.moves import recovery
from agent.roleplay.cells.ownership.admission import Admission
from tests.roleplay.sim.cells.test_forgetting import pass_history
from tests.roleplay.sim.cells.test_ownership import counts, place, private_names, try_to_say
from tests.roleplay.sim.cells.world import about


@pytest.fixture(autouse=True)
def users(us):
    """The prefix lives in `us`, and Ann in `ap`."""
    place(us, "ann", "ap")
    us.say("chats/0", "unplaced", "cy")


def move(agent, name, to):
    assert agent.move(quote(name, safe=""), to)["complete"]


def listed(agent, path="personas/mira/conversations?all_users=true", **query):
    return sorted(one["id"] for one in agent.request("GET", path, **query)["conversations"])


def assert_served_everywhere(world, chat, texts):
    assert [agent.texts(chat) for agent in world.agents.values()] == [texts] * 3


@pytest.mark.parametrize(
    ("chat", "opener"), [("chats/1", "mira"), ("acme/chats/1", "narrator"), ("bob/inbox", "mira"), ("/1", "mira"), ("inn/", "mira")]
)
def test_chat_leaves_its_prefix_before_her_first_word(world, eu, us, chat, opener):
    for prefix in ("acme", "bob"):
        place(us, prefix, "us")
    for opened in (chat, f"{chat}/below", f"{chat}0"):
        us.say(opened, "Welcome", opener)
    us.put(chat, "a note")
    eu.say(chat, "secret")
    assert "secret" not in str(world.take("cells.move.install"))
    assert (world.holders("secret"), world.holders("a note")) == ({"ap"}, {"us"})
    assert_served_everywhere(world, chat, ["Welcome", "secret"])
    assert eu.texts(f"{chat}/below") == eu.texts(f"{chat}0") == ["Welcome"]
    assert private_names(eu, "ann") == [f"{chat}/@mira"]
    assert counts(eu)["ap"] == (1, 2)


def test_group_chats_and_other_users_chats_stay_with_their_prefix(world, us):
    place(us, "bob", "us")
    us.say("bob/1", "toast", "bob")
    us.say("bob/1", "toast")
    us.say("bob/2", "toast", "narrator")
    assert world.holders("toast") == {"us"}
    assert counts(us)["us"] == (2, 2)
    world.sent.clear()
    us.say("bob/2", "again", "narrator")
    assert world.sent == []


def test_chat_returns_to_the_user_whom_it_is_named_for_when_he_writes(world, us):
    place(us, "bob", "us")
    us.say("bob/inbox", "letter")
    assert listed(us, "users/bob/conversations", within=json.encode({"personas": ["mira"]})) == ["bob/inbox"]
    us.say("bob/inbox", "answer", "bob")
    assert (world.holders("answer"), private_names(us, "bob")) == ({"us"}, ["bob/inbox/@mira"])
    us.request("DELETE", "subjects/bob")
    assert world.holders("letter") == set()
    assert us.record("bob/inbox/@mira").home.cell == "us"


def test_letter_from_another_cell_is_found_at_once_and_recalled_after_his_answer(us):
    place(us, "bob", "us")
    us.say("bob/inbox", "dragons are coming")
    token_scope = json.encode({"personas": ["mira"]})
    assert "are coming" in str(us.request("GET", "users/bob/messages", query="dragons", within=token_scope))
    us.say("bob/inbox", "thanks", "bob")
    context = us.request("POST", "personas/mira/context", {"user": "bob", "query": "dragons", "bytes": 1000})
    assert "dragons are coming" in [one["content"] for one in context["passages"]]


def test_listings_searches_and_exports_find_it_once(world, us):
    us.say("chats/1", "Welcome", "mira")
    us.say("chats/1", "secret")
    for agent in world.agents.values():
        assert listed(agent) == listed(agent, prefix="chats/") == ["chats/0", "chats/1"]
        assert listed(agent, "users/ann/conversations") == ["chats/1"]
        assert listed(agent, "users/cy/conversations", within=json.encode({"group_chats": ["mira/chats/1"]})) == ["chats/1"]
        assert str(agent.request("GET", "subjects/ann")).count("secret") == 1
        assert len(agent.request("GET", "documents/personas", prefix="mira/conversations/chats/")["documents"]) == 2
        assert "secret" in str(agent.request("GET", "documents/personas/mira/conversations/chats/1"))


@pytest.mark.parametrize("subject", ["ann", "chats"])
def test_erasure_of_the_owner_or_the_prefix_reaches_it(world, us, subject):
    us.say("chats/1", "secret")
    us.request("DELETE", f"subjects/{subject}")
    assert world.holders("secret") == set()
    us.request("POST", f"subjects/{subject}/return")
    us.say("chats/1", "again")
    assert world.holders("again") == {"ap"}


def test_watch_follows_it(world, eu, us):
    us.say("chats/1", "Welcome", "mira")
    changes = ("GET", "personas/mira/changes")
    cursor = eu.request(*changes, conversation="chats/1")["cursor"]
    watch = eu.begin(*changes, conversation="chats/1", after=cursor, wait="20s")
    world.sleep(0.1)
    us.say("chats/1", "secret")
    response = world.run(watch)
    assert response.seconds < 1 and not response.get("deleted")


def test_prefix_and_chats_move_apart(world, ap, eu, us):
    place(us, "bob", "us")
    us.say("chats/1", "secret")
    for chat in ("chats/2", "chats/3"):
        us.say(chat, "his own", "bob")
    for source, target in ((us, "eu"), (eu, "ap"), (ap, "us")):
        with patch.object(census, "PAGE_RECORDS", 2):
            move(source, "chats", target)
        assert list(map(world.holders, ("unplaced", "secret", "his own"))) == [{target}, {"ap"}, {"us"}]
        assert_served_everywhere(world, "chats/3", ["his own"])
    move(ap, "chats/1/@mira", "eu")
    assert_served_everywhere(world, "chats/1", ["secret"])
    for name in ("chats%2F0%2F@mira", "chats%2F1"):
        assert us.attempt("POST", f"users/{name}/move", {"cell": "eu"}).status == 400


def begin_to_say(agent, chat, text):
    return agent.begin("POST", "personas/mira/messages", {"conversation": chat, "author": "ann", "content": text}, timeout="5s")


@pytest.mark.parametrize("writer", ["ap", "us"])
@pytest.mark.parametrize(("step", "target"), [("install", "eu"), ("seal", "ap"), ("activate", "eu")])
def test_her_first_word_waits_while_the_prefix_moves(world, us, writer, step, target):
    with world[target].pausing(f"cells.move.{step}"):
        us.move("chats", target, "0.1s")
        saying = begin_to_say(world[writer], "chats/1", "secret")
        world.sleep(3.5)
    assert world.run(saying).status == 200
    world.sleep(0.5)
    assert (world.holders("secret"), world.holders("unplaced")) == ({"ap"}, {target})


def test_her_first_word_waits_until_her_cell_has_removed_the_prefix(world, ap, eu, us):
    move(us, "chats", "ap")
    with eu.pausing("cells.record"):
        ap.move("chats", "eu", "0.1s")
        saying = begin_to_say(eu, "chats/1", "secret")
        world.sleep(2.6)
    assert (world.run(saying).status, world.holders("secret")) == (200, {"ap"})


def test_her_first_word_fails_at_its_deadline_or_while_her_cell_is_down(world, eu, us):
    with eu.pausing("cells.move.install"):
        us.move("chats", "eu", "0.1s")
        world.sent.clear()
        refused = world.run(begin_to_say(us, "chats/1", "secret"))
        assert (refused["error"], refused.seconds) == ("moving", about(5))
        assert len(world.sent) < 5
    world.sleep(1)
    world.cut_off.add("ap")
    assert try_to_say(us, "chats/1", "secret")["error"] == "cell_unavailable"
    assert world.holders("secret") == set()


def test_her_cell_serves_it_while_the_prefix_is_down(world, ap):
    ap.say("chats/1", "secret")
    world.cut_off.add("us")
    ap.say("chats/1", "more")
    assert ap.texts("chats/1") == ["secret", "more"]


def test_prefix_without_data_of_its_own_keeps_its_home(world, us):
    us.say("threads/1", "secret")
    pass_history(world)
    assert us.home_of("threads") == "us"


def test_chat_that_was_never_detached_is_found_for_her_move(world, us):
    with patch.object(Admission, "_lead_to_owner", AsyncMock(return_value=True)):
        us.say("chats/1", "earlier")
    assert world.holders("earlier") == {"us"}
    assert us.request("GET", "users/ann/names", cell="us")["names"] == ["chats/1/@mira"]
    move(us, "chats/1/@mira", "ap")
    assert world.holders("earlier") == {"ap"}


def test_restored_home_of_the_prefix_learns_of_its_chats(world, us):
    us.say("chats/1", "Welcome", "mira")
    backup = us.backup()
    for chat in ("chats/1", "chats/2", "chats/3"):
        us.say(chat, "secret")
    us = world.start("us", backup, is_restored=True)
    assert us.texts("chats/2") == ["secret"]
    world.tick(recovery, 4)
    assert (us.texts("chats/1"), us.texts("chats/3")) == (["Welcome", "secret"], ["secret"])
    assert world.holders("Welcome") == {"ap"}


def test_user_who_signs_up_again_with_a_placement_reuses_her_chat(world, us):
    us.request("DELETE", "subjects/cy")
    place(us, "cy", "ap")
    us.say("chats/0", "secret", "cy")
    assert world.holders("secret") == {"ap"}


def test_chat_joins_her_once_a_cut_off_cell_is_back(world, eu, us):
    world.cut_off.add("us")
    place(eu, "di", "ap")
    us.say("chats/1", "secret", "di")
    world.cut_off.clear()
    us.say("chats/1", "more", "di")
    world.sleep(1)
    assert world.holders("secret") == {"ap"}


def test_missed_note_survives_a_restart_and_is_sent_once(world, eu, us):
    world.cut_off.add("us")
    place(eu, "di", "ap")
    world.cut_off.clear()
    world.sent.clear()
    for _ in range(2):
        world.start("ap", world["ap"].backup())
        with us.failing("cells.note_placed"):
            world.tick(placements)
        world.tick(placements)
    assert len(world.take("cells.note_placed")) == 2  # one has failed
    world.cut_off.add("us")
    message = {"conversation": "chats/1", "author": "di", "content": "secret"}
    assert us.attempt("POST", "personas/mira/messages", message).status == 503


@pytest.mark.parametrize("opener", ["mira", "narrator"])
def test_her_first_word_does_not_need_a_third_cell(world, us, opener):
    us.say("chats/1", "Welcome", opener)
    world.cut_off.add("eu")
    us.say("chats/1", "secret")
    assert world.holders("secret") == {"ap"}


def test_retried_move_of_the_prefix_leaves_a_placed_users_earlier_chat(world, eu, us):
    us.put("di/profile")
    us.say("chats/1", "his own", "bob")
    for author in ("bob", "di"):
        us.say("chats/2", "toast", author)
    with eu.failing("cells.move.seal"):
        us.move("chats", "eu", "0.1s")
        place(us, "bob", "us")
    move(us, "chats", "eu")
    assert list(map(world.holders, ("his own", "toast", "unplaced"))) == [{"us"}, {"eu"}, {"eu"}]
    assert_served_everywhere(world, "chats/1", ["his own"])
    assert private_names(eu, "bob") == ["chats/1/@mira"]


def test_token_finds_a_chat_that_has_left_a_removed_cell(ap, eu, us):
    us.put("bob/profile")
    us.say("chats/1", "hello")
    move(ap, "chats/1/@mira", "eu")
    for agent in (eu, us):
        agent.reload(["eu", "us"])
    within = json.encode({"group_chats": ["mira/chats/1"]})
    response = us.request("GET", "users/bob/conversations", within=within)
    assert (len(response["conversations"]), response["degraded"]) == (1, False)
