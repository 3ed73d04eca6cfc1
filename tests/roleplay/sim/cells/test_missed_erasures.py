"""A cell is restored from a backup that is older than an erasure."""

import pytest
from msgspec.msgpack import encode

from agent.documents.cells import missed_erasures
from agent.roleplay.cells.moves import recovery, revocations
from tests.roleplay.sim.cells.test_lost_users import problems, read_error
from tests.roleplay.sim.cells.world import neighbours


def erase(agent, user):
    agent.world.sleep(0.01)
    agent.request("DELETE", f"subjects/{user}")


@pytest.mark.parametrize("recent_s", [0, 3600], ids=["old", "recent"])
def test_restored_cell_erases_as_of_the_original_time(world, eu, us, monkeypatch, recent_s):
    monkeypatch.setattr(missed_erasures, "PAGE_SUBJECTS", 1)
    monkeypatch.setattr(missed_erasures, "RECENT_S", recent_s)
    for user in ("ann", "bob"):
        us.say(f"{user}/1", "secret", user)
        us.say("inn", "secret", user)
    us.say("inn", "stays", "cy")
    backup = us.backup()
    erase(eu, "ann")
    erase(eu, "bob")
    restored = world.start("us", backup, is_restored=True)
    assert (restored.texts("ann/1"), problems(eu)) == ([], ["us"])
    restored.say("inn", "back again")
    world.tick(recovery, 4)
    assert (world.holders("secret"), problems(eu)) == (set(), [])
    assert eu.texts("inn") == ["stays", "back again"]


def test_user_who_signed_up_again_moves_into_a_restored_cell(world, eu, us):
    (chat,) = neighbours("ann", 1)
    backup = us.backup()
    erase(eu, "ann")
    for name in (chat, "ann/1"):
        eu.say(name, "new life")
    world.start("us", backup, is_restored=True)
    for name in (chat, "ann"):
        assert eu.move(name, "us")["complete"]
    world.tick(recovery, 4)
    assert eu.texts(chat) == eu.texts("ann/1") == ["new life"]


@pytest.mark.parametrize(("erased", "expected"), [("before", (["us"], "user_data_lost")), ("after", ([], None))])
def test_only_an_erasure_after_the_move_leaves_nothing_to_lose(world, eu, us, erased, expected):
    backup = us.backup()
    if erased == "before":
        erase(eu, "ann")
    eu.say("ann/1", "her story")
    eu.move("ann", "us")
    if erased == "after":
        erase(eu, "ann")
    world.start("us", backup, is_restored=True)
    world.tick(recovery, 4)
    assert (problems(eu), read_error(eu)) == expected


@pytest.mark.parametrize("has_compared", [False, True])
@pytest.mark.parametrize("home", ["eu", "us"])
def test_restored_cell_learns_revoked_keys(world, home, has_compared):
    path = "documents/revoked-api-keys/ann"
    world[home].request("PUT", path, {"revoked_at": 1.5})
    world.tick(revocations)
    backup = world[home].backup()
    world[home].request("PUT", path, {"revoked_at": 2.5})
    world.tick(revocations)
    restored = world.start(home, backup, is_restored=True)
    if has_compared:
        world.tick(recovery, 4)
        world.cut_off.add(home)
    assert restored.request("GET", path)["value"] == {"revoked_at": 2.5}


@pytest.mark.parametrize(("chat", "moved", "has_returned"), [("ann/1", "ann", False), ("ann/1", "ann", True), ("inn", "inn", True)])
def test_erasure_stays_complete_when_its_users_chat_moves_to_a_later_cell(world, eu, chat, moved, has_returned):
    eu.say(chat, "secret")
    erase(eu, "ann")
    if has_returned:
        eu.say(chat, "new life")
    world.sleep(1)
    added = world.start("us", b"")
    assert eu.move(moved, "us")["complete"]
    assert [agent.request("GET", "subjects/ann/erasure")["pending"] for agent in (eu, added)] == [[], []]


def test_revoked_watch_waits_for_the_removal_in_every_cell_that_responds(world, eu, us):
    us.say("f3a9", "secret")
    operation, wait = eu.cell.forwarder.handler_of("erasures.wait_removed")
    query = operation.decode_query(encode((("ann", 1.0), [0])))
    world.cut_off.add("ap")
    with us.pausing("erase"):
        eu.begin("DELETE", "subjects/ann")
        waiting = world.loop.create_task(wait(query, ""))
        world.sleep(1)
        assert not waiting.done()
    assert world.run(waiting)
    assert eu.texts("f3a9") == []
