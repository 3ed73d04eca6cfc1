"""A chat with a random ID lives and moves with its user."""

from unittest.mock import patch

import pytest

from agent.roleplay.cells import migrations
from agent.roleplay.cells.directory import placements, records


def place(agent, user, region):
    agent.request("PUT", f"users/{user}/cell", {"region": region})


def private_names(agent, user):
    return agent.request("GET", f"users/{user}/names")["names"]


def try_to_say(agent, chat, text):
    return agent.attempt("POST", "personas/mira/messages", {"conversation": chat, "author": "ann", "content": text})


def counts(agent):
    return {cell["name"]: (cell["users"], cell["names"]) for cell in agent.request("GET", "cells")["cells"]}


@pytest.mark.parametrize("opener", ["mira", "narrator"])
def test_chat_that_another_cell_opened_moves_before_her_first_word(world, us, opener):
    place(us, "ann", "eu")
    us.say("f3a9", "Welcome", opener)
    us.say("f3a9", "secret", user="ann")
    us.say("f3a9", "Night falls", "narrator")
    assert us.texts("f3a9") == ["Welcome", "secret", "Night falls"]
    assert world.holders("secret") == {"eu"}
    assert "secret" not in str(world.take("cells.move.install"))
    assert private_names(us, "ann") == ["f3a9"]


def test_group_chat_stays_and_works_while_a_members_cell_is_down(world, us):
    for user, region in (("ann", "eu"), ("bob", "us"), ("cy", "ap")):
        place(us, user, region)
    world.cut_off.add("ap")
    for user in ("bob", "ann", "cy"):
        us.say("inn", "toast", user)
    world.cut_off.clear()
    assert world.holders("toast") == {"us"}
    assert private_names(us, "bob") == []


def test_placement_survives_moves_and_a_follower_cannot_own_a_placed_user(eu, us):
    place(eu, "bob", "us")
    assert us.move("bob", "eu")["complete"]
    eu.put("ann/1")
    eu.put("bob", subject="ann")
    assert eu.request("GET", "users/bob/names")["placed"]
    assert private_names(eu, "ann") == []


def test_private_names_take_no_capacity(eu):
    for name in ("77c1", "88d2"):
        eu.put(name, subject="ann")
    assert eu.move("77c1", "us")["complete"]
    assert counts(eu) == {"ap": (0, 0), "eu": (1, 2), "us": (0, 1)}


def test_adoption_finds_a_user_without_a_name_of_her_own(world, eu):
    eu.write_unrouted("77c1", subject="ann")
    world.tick(migrations, 2)
    assert (eu.home_of("ann"), counts(eu)["eu"]) == ("eu", (1, 2))


@pytest.mark.parametrize("watcher", ["ap", "eu", "us"])
def test_watch_places_nothing_and_sees_the_first_write_at_once(world, us, watcher):
    changes = ("GET", "personas/mira/changes")
    cursor = world[watcher].request(*changes, conversation="ann/1")["cursor"]
    watch = world[watcher].begin(*changes, conversation="ann/1", after=cursor, wait="20s")
    world.sleep(1)
    assert us.home_of("ann") is None
    us.say("ann/1", "hello")
    response = world.run(watch)
    assert response.seconds < 1.2
    assert response["reset"] or response["messages"][0]["content"] == "hello"


def test_stuck_move_holds_up_only_a_chat_without_her_words(world, eu, us):
    place(us, "ann", "eu")
    us.say("new", "Welcome", "mira")
    us.say("old", "Welcome", "mira")
    with patch.object(us.router, "admit_writer", None):  # as in 0.6
        us.say("old", "earlier")
    with eu.failing("cells.move.sync"):
        assert us.say("old", "goes on").seconds < 0.1
        refused = us.attempt("POST", "personas/mira/messages", {"conversation": "new", "author": "ann", "content": "secret"})
        assert (refused.status, refused["detail"]) == (503, "new must first move to cell eu, but injected")
    world.sleep(6)
    assert (world.holders("goes on"), world.holders("secret")) == ({"eu"}, set())


@pytest.mark.parametrize("step", ["install", "seal"])
def test_placement_never_promises_the_region_that_she_is_leaving(world, eu, us, step):
    eu.put("ann")
    with us.pausing(f"cells.move.{step}"):
        eu.move("ann", "us", "0.1s")
        placing = eu.begin("PUT", "users/ann/cell", {"region": "eu"})
        world.sleep(0.5)
    assert world.run(placing).get("error") == "already_placed"
    assert not eu.request("GET", "users/ann/names")["placed"]


def test_group_chats_record_does_not_name_its_authors(world, eu):
    eu.say("f3a9", "hello", "ann@example.com")
    eu.say("f3a9", "hello", "bob")
    rendered, _, _ = world.run(eu.service.read(records.key_of("f3a9")))
    assert b"tenancy" in rendered.value and b"ann@" not in rendered.value


def test_owner_stays_although_the_narrator_later_gets_data(eu):
    place(eu, "ann", "eu")
    for author in ("ann", "narrator", *map("extra{}".format, range(10))):
        eu.say("f3a9", "hello", author)
    eu.put("narrator/style")
    eu.say("f3a9", "hello", "innkeeper")
    assert private_names(eu, "ann") == ["f3a9"]
    assert eu.move("f3a9", "us")["complete"]
    assert eu.request("GET", "users/f3a9/names")["belongs_to"] == "ann"


def test_group_chat_stays_shared_after_a_member_has_gone(eu):
    for user in ("ann", "bob"):
        place(eu, user, "eu")
        eu.say("inn", "toast", user, id=user)
    eu.request("DELETE", "personas/mira/messages", conversation="inn", id="bob")
    assert private_names(eu, "ann") == []


def test_chat_without_a_tenancy_gets_its_owner_once_she_is_placed_again(world, eu):
    with patch.object(eu.router, "admit_writer", None):
        eu.say("f3a9", "hello", "ann")
        eu.say("f3a9", "Night falls", "narrator")
    world.tick(migrations, 2)
    place(eu, "ann", "eu")
    assert private_names(eu, "ann") == ["f3a9"]


@pytest.mark.parametrize("opener", ["mira", "narrator"])
def test_her_first_word_is_refused_abroad_while_her_cell_is_down(world, us, opener):
    place(us, "ann", "ap")
    us.say("f3a9", "Welcome", opener)
    world.cut_off.add("ap")
    refused = us.attempt("POST", "personas/mira/messages", {"conversation": "f3a9", "author": "ann", "content": "secret"})
    assert (refused.status, world.holders("secret")) == (503, set())
    world.cut_off.clear()
    us.say("f3a9", "secret")
    assert world.holders("secret") == {"ap"}


@pytest.mark.parametrize("opener", ["mira", "narrator"])
def test_imported_chat_goes_to_its_authors_cell(world, us, opener):
    place(us, "ann", "eu")
    messages = [{"id": author, "author": author, "time": 1, "content": "secret"} for author in (opener, "ann")]
    us.request("POST", "personas/mira/import", {"messages": messages}, conversation="f3a9")
    assert world.holders("secret") == {"eu"}


def test_user_who_only_answered_a_greeting_is_counted_and_found(eu, us):
    us.say("f3a9", "Welcome", "mira")
    us.put("ownerless")
    assert counts(eu)["us"] == (0, 2)
    eu.say("f3a9", "hello")
    assert (counts(eu)["us"], private_names(eu, "ann")) == ((1, 3), ["f3a9"])


def test_follower_does_not_own_a_name_that_turns_out_to_be_a_user(eu):
    eu.put("bob", subject="ann")
    eu.say("bob/1", "hello", "bob")
    assert (counts(eu)["eu"], private_names(eu, "ann")) == ((2, 2), [])


@pytest.mark.parametrize("document", ["f3a9", "system"], ids=["like the chat", "like its opener"])
def test_chat_follows_her_although_a_document_is_named(world, us, document):
    place(us, "ann", "eu")
    us.put(document)
    us.say("f3a9", "Welcome", "system")
    us.say("f3a9", "secret")
    assert world.holders("secret") == {"eu"}


def test_placed_followers_write_does_not_move_a_profile(world, us):
    place(us, "ann", "eu")
    us.put("bob")
    us.put("bob", "followed", subject="ann")
    assert world.holders("followed") == {"us"}


def test_emptied_chat_still_moves_with_its_owner(eu):
    eu.say("f3a9", "hello")
    eu.request("DELETE", "personas/mira/conversations", conversation="f3a9")
    assert private_names(eu, "ann") == ["f3a9"]
    assert eu.move("f3a9", "us")["complete"]
    assert private_names(eu, "ann") == []
    assert eu.request("GET", "users/f3a9/names")["belongs_to"] == "ann"


def cells_naming_an_owner(world, chat, user):
    def names_her(agent, table):
        select = f"SELECT 1 FROM {table} WHERE document = ? AND instr(data, ?)"
        return agent.service.database.query(select, records.key_of(chat).id, user.encode())

    tables = ("partition_entries", "partition_changes")
    return {name for name, agent in world.agents.items() for table in tables if names_her(agent, table)}


def test_erasure_removes_the_owner_from_every_cells_record(world, eu):
    eu.say("f3a9", "hello", "annabel")
    eu.move("f3a9", "us")
    assert cells_naming_an_owner(world, "f3a9", "annabel") == {"eu", "us"}
    assert len(eu.request("GET", "subjects/annabel")["documents"]) == 1
    eu.request("DELETE", "subjects/annabel")
    assert cells_naming_an_owner(world, "f3a9", "annabel") == set()
    assert counts(eu)["us"] == (0, 1)
    eu.say("f3a9", "back again", "annabel")
    assert (world.holders("back again"), private_names(eu, "annabel")) == ({"eu"}, ["f3a9"])


def test_move_does_not_bring_an_erased_owner_back(world, eu, us):
    eu.say("f3a9", "hello", "annabel")
    with us.pausing("cells.move.seal"):
        eu.move("f3a9", "us", "0.2s")
        eu.request("DELETE", "subjects/annabel")
    world.sleep(1)
    assert (eu.home_of("f3a9"), cells_naming_an_owner(world, "f3a9", "annabel")) == ("us", set())


@pytest.mark.parametrize("is_greeted", [False, True])
def test_unplaced_user_begins_chats_while_her_cell_is_down(world, ap, us, is_greeted):
    ap.say("ann/1", "hello")
    world.cut_off.add("ap")
    for chat in ("continued", "idle"):
        if is_greeted:
            us.say(chat, "Welcome", "mira")
        us.say(chat, f"{chat} secret")
    world.cut_off.clear()
    us.say("continued", "more")
    world.sleep(1)
    assert world.holders("continued secret") == {"ap"}
    assert us.request("GET", "users/ann/names", cell="us")["names"] == ["idle"]
    ap.request("DELETE", "subjects/ann")
    assert world.holders("secret") == set()


def test_unplaced_user_answers_a_greeting_while_her_cell_hangs(world, ap, us):
    us.say("f3a9", "Welcome", "mira")
    ap.say("ann/1", "hello")
    with ap.pausing("cells.route"), ap.pausing("cells.author"), ap.pausing("cells.find"):
        us.say("f3a9", "secret")
    assert world.holders("secret") == {"us"}


@pytest.mark.parametrize("down", ["ap", "us"])
def test_cell_that_missed_her_placement_still_refuses_her_first_word(world, eu, us, down):
    us.say("greeted", "Welcome", "mira")
    world.cut_off = {"us"}
    place(eu, "ann", "ap")
    world.cut_off.clear()
    if down == "us":  # it then has no other cell to ask
        world.tick(placements)
    world.cut_off = {down}
    assert [try_to_say(us, chat, "secret").status for chat in ("greeted", "new")] == [503, 503]


@pytest.mark.parametrize("chat", ["f3a9", "chats/1"])
def test_id_of_a_deleted_group_chat_can_become_private(world, us, chat):
    place(us, "ann", "ap")
    us.put("bob/profile")
    for author in ("bob", "ann"):
        us.say(chat, "toast", author)
    us.request("DELETE", "personas/mira/conversations", conversation=chat)
    us.say(chat, "secret")
    assert world.holders("secret") == {"ap"}


@pytest.mark.parametrize(("chat", "erased"), [("acme/1", "acme"), ("acme/1", "mira"), ("f3a9", "mira"), ("acme/1", "bob")])
def test_group_chat_that_an_erasure_leaves_to_her_becomes_private(world, us, chat, erased):
    place(us, "ann", "ap")
    us.put("bob/profile")
    for author in ("bob", "ann", "ann"):
        us.say(chat, "toast", author)
    us.request("DELETE", f"subjects/{erased}", user_only=int(erased != "mira"))
    us.request("POST", f"subjects/{erased}/return")
    us.say(chat, "secret")
    world.sleep(1)
    assert world.holders("secret") == {"ap"}


@pytest.mark.parametrize(("erased", "home"), [("acme", "ap"), ("mira", "ap"), ("cy", "us")])
def test_detached_group_chat_becomes_private_once_an_erasure_empties_it(world, us, erased, home):
    place(us, "ann", "ap")
    place(us, "bob", "us")
    for author in ("bob", "ann", "ann"):
        us.say("acme/1", "toast", author)
    us.request("DELETE", f"subjects/{erased}", user_only=int(erased != "mira"))
    us.request("POST", f"subjects/{erased}/return")
    us.say("acme/1", "secret")
    assert world.holders("secret") == {home}


@pytest.mark.parametrize(("chat", "name"), [("f3a9", "f3a9"), ("chats/1", "chats/1/@mira")])
def test_only_a_stored_message_makes_a_group_chat(us, chat, name):
    place(us, "ann", "ap")
    place(us, "bob", "us")
    for author, private in (("ann", [name]), ("bob", [])):
        us.say(chat, "hello", author)
        refused = us.attempt("POST", "personas/mira/messages", {"conversation": chat, "author": "bob"})
        assert (refused.status, private_names(us, "ann")) == (400, private)


@pytest.mark.parametrize("is_attached_first", [False, True])
def test_chat_with_an_attachment_stays_hers(world, us, is_attached_first):
    place(us, "ann", "ap")
    if is_attached_first:
        us.put("f3a9/photo")
    us.say("f3a9", "secret")
    us.put("f3a9/photo")
    assert (world.holders("secret"), private_names(us, "ann")) == ({"ap"}, ["f3a9"])


@pytest.mark.parametrize("subject", ["bob", "cy"])
def test_her_message_does_not_move_a_prefix_with_another_users_data(us, subject):
    place(us, "ann", "ap")
    us.put("cy/profile")
    us.put("bob/photo", subject=subject)
    us.say("bob", "hello")
    assert us.home_of("bob") == "us"
    assert us.request("GET", "users/bob/names")["belongs_to"] == ""
