"""Cells forget the names whose data is gone, and a name that returns has one home."""

import pytest
from msgspec.structs import replace

from agent.documents.replica import Write
from agent.roleplay.cells.directory import forgetting, records
from agent.roleplay.cells.directory.records import Home, Record
from agent.roleplay.cells.directory.tenancy import Role, Tenancy
from agent.roleplay.cells.moves import recovery
from tests.roleplay.sim.cells.test_ownership import counts, place, private_names


def pass_history(world):
    for agent in world.agents.values():
        agent.service.config = replace(agent.service.config, history=0.5)
    world.sleep(0.6)
    world.tick(forgetting, 0.4)


def put_and_delete(agent, name="77c1"):
    agent.put(name)
    agent.request("DELETE", f"documents/notes/{name}")


def knowing(world, name="77c1"):
    return {cell for cell, agent in world.agents.items() if agent.record(name)}


@pytest.mark.parametrize("home", ["eu", "us"])
def test_only_names_without_data_are_forgotten(world, ap, home):
    agent = world[home]
    for name in ("77c1", "job/1", "bob/1"):
        put_and_delete(agent, name)
    agent.remember("likes tea", user="bob")
    for chat in ("gone", "kept"):
        agent.say(chat, "hello")
        ap.texts(chat)
    agent.request("DELETE", "personas/mira/conversations", conversation="gone")
    pass_history(world)
    assert [name for name in ("77c1", "job", "bob", "gone", "kept", "ann") if knowing(world, name)] == ["bob", "kept", "ann"]
    assert counts(ap)[home] == (2, 3)


@pytest.mark.parametrize(("name", "chat", "role"), [("f3a9", "f3a9", Role.ITEM), ("ann", "ann/1", Role.PREFIX)])
def test_concurrent_empty_tenancy_never_forgets_a_name_with_data(world, ap, us, name, chat, role):
    us.say(chat, "hello")
    concurrent = Write(lambda editor: editor.add(("tenancy",), Tenancy(role, is_empty=True)))
    us.commit(name, lambda replica: replica.write(records.key_of(name), concurrent))
    assert world.run(records.load_tenancy(us.service, name)).is_empty
    pass_history(world)
    assert (knowing(world, name), ap.texts(chat)) == ({"eu", "us"}, ["hello"])
    assert private_names(us, "ann") == ([name] if role == Role.ITEM else [])
    us.say(chat, "again")
    assert not world.run(records.load_tenancy(us.service, name)).is_empty


def test_name_is_kept_while_a_retry_may_come(world, us):
    put_and_delete(us)
    world.tick(forgetting)
    assert knowing(world) == {"eu", "us"}


def test_restarted_owner_finds_earlier_deletions(world, us):
    put_and_delete(us)
    world.start("us", us.backup())
    pass_history(world)
    world.sleep(2)
    assert knowing(world) == set()


def test_erased_user_frees_her_place_and_keeps_her_region(world, eu):
    place(eu, "ann", "us")
    eu.say("ann/1", "hello")
    eu.request("DELETE", "subjects/ann")
    pass_history(world)
    assert counts(eu)["us"] == (0, 1)
    eu.say("f3a9", "back again")
    assert (counts(eu)["us"], world.holders("back again")) == ((1, 2), {"us"})


@pytest.mark.parametrize("is_deleted_first", [False, True])
def test_moved_name_without_data_keeps_its_record_and_frees_its_place(world, eu, us, is_deleted_first):
    eu.put("ann/1")
    if is_deleted_first:
        eu.request("DELETE", "documents/notes/ann/1")
    assert eu.move("ann", "us")["complete"]
    if not is_deleted_first:
        eu.request("DELETE", "documents/notes/ann/1")
    pass_history(world)
    assert (counts(eu), eu.home_of("ann")) == ({"ap": (0, 0), "eu": (0, 0), "us": (0, 1)}, "us")
    eu.put("ann/2")
    assert counts(eu)["us"] == (1, 1)


@pytest.mark.parametrize("has_moved", [False, True])
def test_owner_frees_her_place_once_her_private_chats_are_empty(world, eu, us, has_moved):
    home = "us" if has_moved else "eu"
    for chat in ("f3a9", "b7c2"):
        eu.say(chat, "hello")
    for name in ("f3a9", "b7c2", "ann"):
        assert eu.move(name, home)["complete"]
    for chat, users in (("f3a9", 1), ("b7c2", 0)):
        eu.request("DELETE", "personas/mira/conversations", conversation=chat)
        pass_history(world)
        pass_history(world)
        assert counts(eu)[home][0] == users
    us.say("f3a9", "back again")
    assert (counts(eu)[home][0], world.holders("back again")) == (1, {home})


def test_placed_user_and_owner_of_a_chat_in_another_cell_still_count(world, eu, us):
    place(eu, "bob", "eu")
    us.say("f3a9", "Welcome", "mira")
    for user in ("ann", "bob"):
        eu.put(f"draft-{user}", subject=user)
        eu.request("DELETE", f"documents/notes/draft-{user}")
    us.say("f3a9", "her words")
    pass_history(world)
    pass_history(world)
    assert (counts(eu)["eu"], world.holders("her words")) == ((2, 2), {"us"})


def test_record_without_its_flag_stays_since_it_may_be_a_placement(world, eu):
    eu.set_record("ann", Record(Home(0, "eu")))
    pass_history(world)
    assert (counts(eu)["eu"], eu.home_of("ann")) == ((0, 1), "eu")


@pytest.mark.parametrize("step", ["cells.record_version", "cells.forget"])
@pytest.mark.parametrize("writer", ["ap", "eu", "us"])
def test_write_during_forgetting_is_kept(world, eu, us, step, writer):
    put_and_delete(us)
    with eu.pausing(step):
        pass_history(world)
        world[writer].put("77c1", "again")
    world.sleep(0.1)
    assert [agent.get("77c1") for agent in world.agents.values()] == ["again"] * 3


@pytest.mark.parametrize("method", ["GET", "PUT"])
def test_outdated_record_makes_no_second_home(world, ap, eu, us, method):
    put_and_delete(us)
    pass_history(world)
    eu.put("77c1", "again")
    assert [one["value"] for one in ap.request("GET", "documents/notes", after="eu:")["documents"]] == [{"text": "again"}]
    ap.set_record("77c1", Record(Home(0, "us")))
    ap.request(method, "documents/notes/77c1", {"text": "again"})
    assert (world.holders("again"), ap.home_of("77c1")) == ({"eu"}, "eu")


@pytest.mark.parametrize("is_reused", [False, True])
def test_restore_brings_a_forgotten_name_back_for_all_cells(world, ap, us, is_reused):
    us.put("job/1")
    backup = us.backup()
    put_and_delete(us, "job/1")
    pass_history(world)
    if is_reused:
        ap.put("job/2")
    world.start("us", backup, is_restored=True)
    world.tick(recovery, 4)
    for agent in world.agents.values():
        assert len(agent.request("GET", "documents/notes", prefix="job/")["documents"]) == 1 + is_reused


def test_closed_cell_counts_a_name_whose_first_write_never_arrived(world, ap, eu, us):
    eu.call("cells.claim", ("ann", Home(0, "us")))
    us.reload(us=0)
    assert [cell["moving"] for cell in eu.request("GET", "cells")["cells"]] == [0, 0, 1]
    world.tick(recovery, 2)
    assert [cell["moving"] for cell in eu.request("GET", "cells")["cells"]] == [0, 0, 0]
    assert counts(eu)["us"] == (1, 1)


def test_outdated_record_of_a_removed_cell_does_not_block_the_name(world, ap):
    ap.set_record("77c1", Record(Home(0, "us")))
    ap.reload(["ap", "eu"])
    ap.put("77c1", "again")
    assert world.holders("again") == {"ap"}
