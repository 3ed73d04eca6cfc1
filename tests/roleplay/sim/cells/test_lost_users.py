"""A restore loses a user who had moved in, or gives a user a second home."""

import time
from functools import partial

import pytest

from agent.documents.cells.summary import set_summary
from agent.documents.replication.core.partitions import partition_of
from agent.roleplay.cells.directory.records import Home, Record
from agent.roleplay.cells.moves import abandoned, recovery
from agent.roleplay.cells.moves import source as move_source


def read_error(agent):
    return agent.attempt("GET", "personas/mira/messages", conversation="ann/1").get("error")


def problems(agent):
    return [cell["name"] for cell in agent.request("GET", "cells")["cells"] if cell["problem"]]


def lose(world, *route):
    """Move ann along the route, and restore its last cell. Returns the first cell's backup."""
    world["eu"].say("ann/1", "her story")
    first, last = world["eu"].backup(), world[route[-1]].backup()
    for source, target in zip(("eu", *route), route, strict=False):
        assert world[source].move("ann", target)["complete"]
    world.start(route[-1], last, is_restored=True)
    return first


@pytest.mark.parametrize("route", [["us"], ["ap", "us"]])
def test_lost_user_is_refused_until_a_former_cell_is_restored(world, eu, route):
    backup = lose(world, *route)
    assert eu.request("GET", "subjects/ann")["pending"] == ["cell us"]
    assert list(map(read_error, world.agents.values())) == ["user_data_lost"] * 3
    assert eu.attempt("PUT", "documents/notes/ann", {})["error"] == "user_data_lost"
    assert eu.attempt("POST", "users/ann/move", {"cell": "eu"})["error"] == "user_data_lost"
    assert (eu.home_of("ann"), problems(eu)) == ("us", ["us"])

    restored = world.start("eu", backup, is_restored=True)
    world.tick(recovery, 2)
    assert restored.texts("ann/1") == ["her story"]
    assert (world.holders("her story"), problems(restored)) == ({"us"}, [])


@pytest.mark.parametrize("remedy", ["accept", "erase"])
def test_lost_user_starts_again_only_by_a_decision(world, eu, remedy):
    lose(world, "us")
    assert read_error(eu) == "user_data_lost"
    if remedy == "accept":
        assert eu.request("POST", "users/ann/move", {"cell": "us", "accept_loss": True})["complete"]
    else:
        world["us"].note_erasure("ann", time.time())
    eu.say("ann/1", "again")
    world.tick(recovery, 2)
    assert (eu.texts("ann/1"), problems(eu)) == (["again"], [])


def test_outdated_home_cannot_make_a_restored_cell_drop_the_last_copy(world, ap):
    lose(world, "us", "eu")
    ap.set_record("ann", Record(Home(1, "us")))
    world.cut_off.add("us")
    world.tick(recovery)
    world.cut_off.clear()
    world.sleep(6)
    assert ap.texts("ann/1") == ["her story"]


@pytest.mark.parametrize("second", ["eu", "ap"])
def test_second_home_merges_into_the_first(world, eu, us, second):
    backup = eu.backup()
    us.say("ann/1", "said before")
    world.cut_off.add("us")
    world.start("eu", backup, is_restored=True)
    world[second].say("ann/1", "said after")
    world.cut_off.clear()
    world.tick(recovery, 2)
    for agent in world.agents.values():
        assert (agent.home_of("ann"), agent.texts("ann/1")) == ("us", ["said before", "said after"])
    assert world.holders("said") == {"us"}


@pytest.mark.parametrize(("second", "mover", "to"), [("eu", "eu", "ap"), ("ap", "ap", "eu"), ("ap", "us", "eu"), ("ap", "us", "ap")])
def test_two_homes_merge_although_one_moves_on(world, eu, us, second, mover, to):
    backup = eu.backup()
    us.say("ann/1", "said before")
    world.cut_off.add("us")
    world.start("eu", backup, is_restored=True)
    world[second].say("ann/1", "said after")
    world.cut_off.clear()
    world[mover].move("ann", to)
    world.tick(recovery, 8)
    for agent in world.agents.values():
        assert agent.texts("ann/1") == ["said before", "said after"]
    assert world.holders("said") == {us.home_of("ann")}


def test_upgraded_directory_merges_two_homes_that_it_had_overlooked(world, eu, us):
    eu.say("ann/1", "said here")
    us.set_record("ann", Record(Home(0, "us")))
    us.say("ann/1", "said there")
    eu.commit("ann", partial(set_summary, partition=partition_of("ann"), field="searched", value=""))
    world.tick(recovery, 2)
    assert (eu.texts("ann/1"), world.holders("said")) == (["said here", "said there"], {"us"})


def earn(agent, gold):
    agent.request("POST", "documents/notes/ann", {"operations": [{"op": "increment", "path": "gold", "by": gold}]})


@pytest.mark.parametrize("order", [["us", "ap"], ["us ap"]], ids=["in turn", "at once"])
def test_later_stay_merges_into_the_homes_earlier_one(world, ap, eu, us, order):
    us.say("ann/1", "stay 1")
    earn(us, 1)
    backups = {"us": us.backup()}
    earn(us, 10)
    us.move("ann", "ap")
    ap.say("ann/1", "stay 2", id="second")
    earn(ap, 100)
    backups["ap"] = ap.backup()
    ap.move("ann", "us")
    for names in map(str.split, order):
        for name in names:
            world.start(name, backups[name], is_restored=True)
        world[names[-1]].home_of("ann")
        world.tick(recovery, 8)
    assert (eu.texts("ann/1"), world.holders("stay ")) == (["stay 1", "stay 2"], {"us"})
    assert eu.request("GET", "documents/notes/ann")["value"] == {"gold": 111}

    eu.request("DELETE", "personas/mira/messages", conversation="ann/1", id="second")
    world.start("ap", backups["ap"], is_restored=True)
    world.tick(recovery, 2)
    assert eu.texts("ann/1") == ["stay 1"]


def test_export_is_incomplete_while_the_home_cannot_confirm_the_data(world, eu):
    lose(world, "us")
    world.cut_off.add("ap")
    assert "cell us" in eu.request("GET", "subjects/ann")["pending"]


@pytest.mark.parametrize("moves", [[], [("us", "ap"), ("ap", "us")]], ids=["first home", "moved"])
def test_placement_at_a_second_home_holds_after_the_merge(world, eu, us, moves):
    backup = eu.backup()
    us.say("ann/1", "said before")
    for source, target in moves:
        world[source].move("ann", target)
    world.cut_off.add("eu")
    eu = world.start("eu", backup, is_restored=True)
    eu.request("PUT", "users/ann/cell", {"region": "eu"})
    eu.say("ann/1", "said after")
    world.cut_off.clear()
    world.tick(recovery, 8)
    assert (us.texts("ann/1"), world.holders("said")) == (["said before", "said after"], {"eu"})
    assert us.request("GET", "users/ann/names")["placed"]


@pytest.mark.parametrize("home", ["eu", "us"])
def test_placement_survives_a_restore_from_before_it(world, ap, home):
    backup = world[home].backup()
    world[home].request("PUT", "users/ann/cell", {"region": home})
    world.start(home, backup, is_restored=True)
    world.tick(recovery, 4)
    ap.say("f3a9", "Welcome", "mira")
    ap.say("f3a9", "secret")
    assert world.holders("secret") == {home}


@pytest.mark.parametrize("step", ["seal", "activate"])
def test_backup_from_the_middle_of_a_move_leaves_no_copy(world, eu, us, step):
    eu.say("ann/1", "her story")
    with us.pausing(f"cells.move.{step}"):
        eu.move("ann", "us", "0.2s")
        world.tick(abandoned)
        assert us.holds("her story")
        backup = us.backup()
    world.sleep(0.5)
    us.move("ann", "ap")
    restored = world.start("us", backup, is_restored=True)
    world.tick(recovery, 2)
    world.tick(abandoned)
    assert (restored.texts("ann/1"), world.holders("her story")) == (["her story"], {"ap"})


def test_two_restored_cells_do_not_send_a_request_to_each_other(world, ap, eu, us):
    ap.say("ann/1", "her story")
    backups = {}
    for source, target in (("ap", "us"), ("us", "ap")):
        world[source].move("ann", target)
        backups[source] = world[source].backup()
    ap.move("ann", "eu")
    for name, backup in backups.items():
        world.start(name, backup, is_restored=True)
    world.tick(recovery, 2)
    assert world["ap"].texts("ann/1") == world["us"].texts("ann/1") == ["her story"]


def backup_while_leaving(world, source, target):
    with world[target].pausing("cells.move.activate"):
        world[source].move("ann", target, "0.2s")
        backup = world[source].backup()
    world.sleep(0.5)
    return backup


def test_restored_hand_over_keeps_the_last_copy_of_a_user_who_had_returned(world, eu, us):
    eu.say("ann/1", "her story")
    backup = backup_while_leaving(world, "eu", "us")
    us.move("ann", "eu")
    world.start("eu", backup, is_restored=True)
    world.tick(move_source, 2)
    assert world.holders("her story") == {"eu"}


def test_restored_hand_overs_make_no_second_home(world, ap):
    ap.say("ann/1", "her story")
    backups = {"ap": backup_while_leaving(world, "ap", "eu"), "eu": backup_while_leaving(world, "eu", "ap")}
    ap.move("ann", "us")
    for name, backup in backups.items():
        world.start(name, backup, is_restored=True)
    world.tick(recovery, 2)
    world.tick(move_source, 2)
    assert {agent.home_of("ann") for agent in world.agents.values()} == world.holders("her story") == {"us"}


def test_restored_cell_redirects_for_a_user_who_came_and_went(world, ap, eu, us):
    backup = us.backup()
    ap.say("ann/1", "her story")
    ap.move("ann", "us")
    us.move("ann", "eu")
    world.start("us", backup, is_restored=True)
    world.tick(recovery, 2)
    assert ap.texts("ann/1") == ["her story"]


def test_unfinished_copy_returns_what_its_restored_source_lacks(world, eu, us):
    eu.say("ann/1", "said before")
    backup = eu.backup()
    eu.say("ann/1", "said after")
    with us.failing("cells.move.seal"):
        eu.move("ann", "us", "0.15s")
        restored = world.start("eu", backup, is_restored=True)
    world.tick(abandoned)
    assert (restored.texts("ann/1"), world.holders("said")) == (["said before", "said after"], {"eu"})
