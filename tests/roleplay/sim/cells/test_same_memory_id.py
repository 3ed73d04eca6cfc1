"""Two users of one partition have memories with the same ID in different cells."""

import pytest

from agent.roleplay.cells.moves import recovery
from agent.roleplay.cells.moves.removal import remove_documents
from agent.roleplay.cells.names import is_memory
from tests.roleplay.sim.cells.world import neighbours

(OTHER,) = neighbours("ann", 1)


def memories(agent, user):
    found = agent.request("POST", "personas/mira/recall", {"user": user})["memories"]
    return {memory["id"]: memory["content"] for memory in found}


@pytest.fixture(autouse=True)
def users(eu, us):
    eu.put("ann")
    us.put(OTHER)


def test_arriving_memory_gets_its_users_prefix(world, eu, us):
    eu.remember("in May", user="ann", id="birthday", embedding=[1.0, 0.0])
    eu.remember("a cat", user="ann", id="pet")
    us.remember("in June", user=OTHER, id="birthday")
    assert eu.move("ann", "us")["complete"]
    assert memories(eu, "ann") == {"ann/birthday": "in May", "pet": "a cat"}
    assert memories(eu, OTHER) == {"birthday": "in June"}
    assert world.holders("in May") == world.holders("AACAPwAAAAA=") == {"us"}
    eu.request("DELETE", "personas/mira/memories", id="ann/birthday")
    assert (memories(eu, "ann"), memories(eu, OTHER)) == ({"pet": "a cat"}, {"birthday": "in June"})


def test_new_id_replaces_none_of_her_own_memories(eu, us):
    eu.remember("in May", user="ann", id="birthday")
    eu.remember("a party", user="ann", id="ann/birthday")
    us.remember("in June", user=OTHER, id="birthday")
    assert eu.move("ann", "us")["complete"]
    assert memories(eu, "ann") == {"ann/ann/birthday": "in May", "ann/birthday": "a party"}


def test_id_that_is_taken_during_the_move_is_renamed_by_the_next_attempt(eu, us):
    eu.remember("in May", user="ann", id="birthday")
    with us.pausing("cells.move.install"):
        eu.move("ann", "us", "0.1s")
        us.remember("in June", user=OTHER, id="birthday")
    assert eu.move("ann", "us")["complete"]
    assert (memories(eu, "ann"), memories(eu, OTHER)) == ({"ann/birthday": "in May"}, {"birthday": "in June"})


def test_removal_of_her_copy_spares_a_memory_that_has_taken_its_place(world, us):
    us.remember("in June", user=OTHER, id="birthday")
    keys = list(filter(is_memory, world.run(us.cell.documents_of(OTHER))))
    for name, expected in (("ann", {"birthday": "in June"}), (OTHER, {})):
        world.run(remove_documents(us.cell, name, keys, lambda replica: None))
        assert memories(us, OTHER) == expected


def test_move_waits_and_names_a_memory_that_cannot_be_renamed(eu, us):
    longest = "x" * 200
    eu.remember("in May", user="ann", id=longest)
    us.remember("in June", user=OTHER, id=longest)
    assert longest in eu.move("ann", "us", "0.5s")["problem"]
    assert (memories(eu, "ann"), memories(eu, OTHER)) == ({longest: "in May"}, {longest: "in June"})


def test_merge_keeps_both_memories_and_can_be_repeated(world, eu, us):
    backup = eu.backup()
    eu.move("ann", "us")
    us.remember("in June", user=OTHER, id="birthday")
    world.cut_off.add("eu")
    world.start("eu", backup, is_restored=True).remember("in May", user="ann", id="birthday")
    world.cut_off.clear()
    world.tick(recovery, 2)
    for sent in world.take("cells.move.merge"):
        us.call("cells.move.merge", sent.query)
    assert (memories(us, "ann"), memories(us, OTHER)) == ({"ann/birthday": "in May"}, {"birthday": "in June"})


def test_a_retry_after_a_move_does_not_store_a_forgotten_memory_again(world, eu, us):
    def remember():
        memory = {"user": "ann", "content": "Has diabetes"}
        return eu.request("POST", "personas/mira/memories", memory, "Idempotency-Key: first\r\n")

    eu.say("ann/1", "hello")
    eu.request("DELETE", "personas/mira/memories", id=remember()["id"])
    assert eu.move("ann", "us")["complete"]
    remember()
    assert "us" not in world.holders("Has diabetes")
    eu.remember("Likes tea", user="ann")
    assert world.holders("Likes tea") == {"us"}
