"""First messages that arrive at the same moment end as if they had been sent one after the other."""

import pytest

from tests.roleplay.sim.cells.test_ownership import place

ENTRIES = [("eu", "eu"), ("ap", "us"), ("us", "ap")]
"""The cells that Ann and Bob call."""


@pytest.fixture(autouse=True)
def users(eu):
    place(eu, "ann", "ap")
    place(eu, "bob", "us")


def begin_to_say(agent, chat, author, persona="mira", timeout="5s"):
    message = {"conversation": chat, "author": author, "content": f"{author} says"}
    return agent.begin("POST", f"personas/{persona}/messages", message, timeout=timeout)


def say_together(world, entries, chat, his_persona):
    hers = begin_to_say(world[entries[0]], chat, "ann")
    his = begin_to_say(world[entries[1]], chat, "bob", his_persona)
    for response in map(world.run, (hers, his)):
        assert (response.status, response.seconds < 2) == (200, True)
    world.sleep(0.5)


@pytest.mark.parametrize("entries", ENTRIES, ids="-".join)
@pytest.mark.parametrize("chat", ["inn", "chats/1"])
def test_both_join_a_greeted_chat(world, eu, chat, entries):
    eu.say(chat, "Welcome", "mira")
    say_together(world, entries, chat, "mira")
    assert sorted(eu.texts(chat)) == ["Welcome", "ann says", "bob says"]


@pytest.mark.parametrize("entries", ENTRIES, ids="-".join)
@pytest.mark.parametrize("is_greeted", [False, True])
def test_private_chats_with_one_id_reach_their_own_cells(world, eu, is_greeted, entries):
    if is_greeted:
        eu.say("main", "Welcome", "mira")
    say_together(world, entries, "main", "luna")
    assert (world.holders("ann says"), world.holders("bob says")) == ({"ap"}, {"us"})


def test_only_a_new_author_waits_and_only_until_his_deadline(world, ap, eu):
    eu.say("inn", "Welcome", "narrator")
    with ap.pausing("cells.move.install"):
        hers = begin_to_say(eu, "inn", "ann")
        world.sleep(0.2)
        assert eu.say("inn", "Night falls", "narrator").seconds < 0.1
        assert world.run(begin_to_say(eu, "inn", "bob", timeout="1s"))["error"] == "moving"
    assert world.run(hers).status == 200
    assert eu.texts("inn") == ["Welcome", "Night falls", "ann says"]


@pytest.mark.parametrize("chats", [("chats/1", "chats/2"), ("main", "main")])
def test_slow_author_does_not_hold_up_other_chats_of_a_shared_prefix(world, ap, eu, chats):
    for author in ("cy", "di"):
        eu.put(f"{author}/profile")
        eu.say(chats[0], "toast", author, "nova")
    with ap.pausing("cells.author"):
        hers = begin_to_say(eu, chats[0], "ann")
        world.sleep(0.1)
        assert eu.say(chats[1], "hello", "bob", "luna").seconds < 0.5
    assert world.run(hers).status == 200
