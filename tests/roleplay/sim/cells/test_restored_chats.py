"""A restore meets private chats."""

import pytest

from agent.roleplay.cells.directory.records import Home, Record
from agent.roleplay.cells.directory.tenancy import digest
from agent.roleplay.cells.moves import recovery, shared
from tests.roleplay.sim.cells.test_forgetting import pass_history


@pytest.fixture(autouse=True)
def placed_users(eu):
    eu.request("PUT", "users/ann/cell", {"region": "ap"})
    eu.request("PUT", "users/bob/cell", {"region": "us"})


def recover(world):
    for _ in range(2):
        world.tick(recovery, 3)


def everywhere(world, chat):
    first, *others = (agent.texts(chat) for agent in world.agents.values())
    assert others == [first, first]
    return first


def lose_prefix(world, home, restored):
    """Restore cells to the time before a prefix had a home, and one of its chats left for us."""
    backups = {name: world[name].backup() for name in restored}
    world[home].say("chats/1", "Welcome", "mira")
    world[home].say("chats/1", "his words", "bob")
    for name, backup in backups.items():
        world.start(name, backup, is_restored=True)


@pytest.mark.parametrize(("home", "restored"), [("eu", ["eu"]), ("ap", ["ap"]), ("ap", ["ap", "eu"])])
def test_detached_chat_is_found_after_its_prefix_is_lost(world, home, restored):
    lose_prefix(world, home, restored)
    recover(world)
    assert everywhere(world, "chats/1") == ["Welcome", "his words"]


@pytest.mark.parametrize("second", ["ap", "eu"])
def test_second_copy_of_a_detached_chat_merges(world, second):
    lose_prefix(world, "eu", ["eu"])
    world.cut_off.add("us")
    world[second].say("chats/1", "the reply", "mira")
    world.cut_off.clear()
    recover(world)
    assert everywhere(world, "chats/1") == ["Welcome", "his words", "the reply"]
    assert world.holders("the reply") == {"us"}


def test_move_keeps_what_its_target_has_accepted(world, ap, us):
    lose_prefix(world, "eu", ["eu"])
    ap.say("chats/1", "the reply", "mira")
    assert us.move("chats%2F1%2F@mira", "ap")["complete"]
    assert ap.texts("chats/1") == ["Welcome", "his words", "the reply"]


def test_move_keeps_documents_that_a_record_has_hidden(world, ap, us):
    us.put("job/1")
    ap.write_unrouted("job/2", "hidden")
    ap.set_record("job", Record(Home(0, "us")))
    assert us.move("job", "ap")["complete"]
    assert (us.get("job/1"), us.get("job/2")) == ("hello", "hidden")


@pytest.mark.parametrize("chat", ["f3a9", "chats/1"])
@pytest.mark.parametrize("is_greeting_older", [False, True])
def test_a_chat_that_its_user_began_after_the_backup_is_simply_gone(world, eu, us, chat, is_greeting_older):
    if is_greeting_older:
        eu.say(chat, "Welcome", "mira")
    backup = us.backup()
    eu.say(chat, "Come in", "mira")
    eu.say(chat, "his words", "bob")
    world.sleep(1)
    world.start("us", backup, is_restored=True)
    recover(world)
    assert eu.request("GET", "subjects/ann")["complete"]
    assert not any(cell["problem"] for cell in eu.request("GET", "cells")["cells"])
    eu.say(chat, "again", "bob")
    assert everywhere(world, chat) == ["again"]


def test_export_and_recent_chats_report_a_lost_private_chat(world, eu, us):
    def is_degraded(user):
        return eu.request("GET", f"users/{user}/conversations").get("degraded", False)

    backup = us.backup()
    eu.say("f3a9", "her words")
    assert world["ap"].move("f3a9", "us")["complete"]
    world.start("us", backup, is_restored=True)
    assert eu.request("GET", "subjects/bob")["pending"] == ["cell us"]
    recover(world)
    export = eu.request("GET", "subjects/bob")
    assert (export["complete"], export["pending"]) == (False, ["cell us"])
    assert (is_degraded("bob"), is_degraded("ann")) == (True, False)

    eu.request("POST", "users/f3a9/move", {"cell": "us", "accept_loss": True})
    world.sleep(3)
    assert eu.request("GET", "subjects/bob")["complete"]
    assert not is_degraded("bob")


def reuse_name(world, persona="mira", *, erases=False):
    """Restore ann's chat `main` after it has been removed, and bob has taken its name."""
    eu = world["eu"]
    eu.say("main", "her words")
    eu.say("main", "her reply", "mira")
    backup = world["ap"].backup()
    if erases:
        eu.request("DELETE", "subjects/ann")
    eu.request("DELETE", "personas/mira/conversations", conversation="main")
    pass_history(world)
    pass_history(world)
    assert eu.home_of("main") is None
    eu.say("main", "his words", "bob", persona)
    world.start("ap", backup, is_restored=True)
    recover(world)
    assert (eu.texts("main", persona), world.holders("his words")) == (["his words"], {"us"})


@pytest.mark.parametrize("persona", ["mira", "luna"])
def test_restored_chat_stays_apart_from_its_names_new_owner(world, eu, persona):
    reuse_name(world, persona)
    assert everywhere(world, "ann/recovered/main") == ["her words", "her reply"]
    assert world.holders("her words") == {"ap"}
    assert "cell_name_reused" in world["ap"].log
    eu.request("DELETE", "subjects/ann")
    world.sleep(1)
    assert world.holders("her words") == world.holders("her reply") == set()


def test_erased_owners_chat_does_not_merge(world):
    reuse_name(world, erases=True)
    assert (world.holders("her words"), world.holders("her reply")) == (set(), {"ap"})


def test_restored_document_stays_apart_from_its_names_new_owner(world, eu):
    name = "f" * 190
    eu.put(name, "her note", subject="ann")
    backup = world["ap"].backup()
    eu.request("DELETE", f"documents/notes/{name}")
    pass_history(world)
    pass_history(world)
    eu.put(name, "his note", subject="bob")
    world.start("ap", backup, is_restored=True)
    recover(world)
    assert (eu.get(name), eu.get(f"ann/recovered/{digest(name, 'ann')}")) == ("his note", "her note")
    assert (world.holders("his note"), world.holders("her note")) == ({"us"}, {"ap"})


def make_second_home(world, author):
    """Let an author write in ann's chat `main` at a restored directory that is cut off from her."""
    eu = world["eu"]
    eu.request("PUT", "users/cy/cell", {"region": "eu"})
    backup = eu.backup()
    eu.say("main", "said before")
    world.cut_off.add("ap")
    eu = world.start("eu", backup, is_restored=True)
    eu.say("main", "said after", author)
    world.cut_off.clear()
    recover(world)


def test_second_home_without_an_owner_merges(world):
    make_second_home(world, "mira")
    assert everywhere(world, "main") == ["said before", "said after"]
    assert world.holders("said") == {"ap"}


def test_second_home_with_another_owner_stays_apart(world, us):
    make_second_home(world, "cy")
    assert (us.texts("main"), us.texts("cy/recovered/main")) == (["said before"], ["said after"])
    assert (world.holders("said before"), world.holders("said after")) == ({"ap"}, {"eu"})


def test_a_restored_directory_takes_back_the_lore_that_its_backup_lacks(world, eu):
    def lore():
        recalled = (agent.request("POST", "personas/mira/recall", {"lore": True})["memories"] for agent in world.agents.values())
        return [sorted(memory["content"] for memory in memories) for memories in recalled]

    eu.remember("old lore", lore=True)
    backup = eu.backup()
    eu.remember("new lore", lore=True)
    eu = world.start("eu", backup, is_restored=True)
    recover(world)
    world.tick(shared, 3)
    assert lore() == [["new lore", "old lore"]] * 3
    eu.request("POST", "personas/mira/forget", {"lore": True})
    world.tick(shared, 3)
    assert lore() == [[]] * 3
