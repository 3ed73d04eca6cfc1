"""A cell that comes back without its store says so, and serves nobody until an operator has decided."""

from functools import partial

import pytest

from agent.documents.cells import births
from agent.roleplay.cells.moves import recovery
from tests.roleplay.sim.cells.test_lost_users import problems, read_error


def come_back_empty(world, name):
    """Returns the cell's last backup."""
    world["eu"].request("PUT", "users/ann/cell", {"cell": name})
    world["eu"].say("ann/1", "her story")
    world.tick(births)
    backup = world[name].backup()
    world.start(name, b"")
    return backup


def forget_errors(world, name):
    assert [event for event in world[name].log if "cell_came_back_empty" not in event] == []
    world[name].log.clear()


@pytest.mark.parametrize("name", ["us", "eu"], ids=["member", "directory"])
def test_an_empty_cell_refuses_its_users_until_it_is_restored(world, name):
    backup = come_back_empty(world, name)
    assert read_error(world[name]) == "cell_unavailable"
    assert list(map(read_error, world.agents.values())) == ["cell_unavailable"] * 3
    assert world["ap"].attempt("PUT", "documents/notes/ann", {})["error"] == "cell_unavailable"
    assert not world["ap"].attempt("GET", "subjects/ann").get("complete")
    assert problems(world["ap"]) == [name]

    world.start(name, backup, is_restored=True)
    world.tick(recovery, 2)
    assert (world["ap"].texts("ann/1"), problems(world["ap"])) == (["her story"], [])


@pytest.mark.parametrize("name", ["us", "eu"], ids=["member", "directory"])
def test_an_operator_can_give_the_data_up(world, ap, name):
    come_back_empty(world, name)
    assert ap.request("POST", f"cells/{name}/accept-empty")["was_empty"]
    forget_errors(world, name)
    world.tick(recovery, 2)
    ap.say("ann/1", "again")
    assert (ap.texts("ann/1"), problems(ap)) == (["again"], [])

    world.start(name, world[name].backup())
    world.tick(births)
    assert problems(ap) == []
    assert not ap.request("POST", f"cells/{name}/accept-empty")["was_empty"]


def test_a_cell_repeats_its_birth_to_those_that_lack_it(world, eu, ap):
    """As after they were restored from an older backup."""
    eu.request("PUT", "users/ann/cell", {"cell": "us"})
    eu.say("ann/1", "her story")
    world.tick(births)
    for other in (eu, ap):
        world.run(other.cell.commit(0, partial(births._store_births, {})))
    for _ in range(births.AGREEMENT_TICKS):
        world.tick(births, 0.1)

    world.start("us", b"")
    assert read_error(world["us"]) == "cell_unavailable"
    forget_errors(world, "us")


def test_a_removed_cell_can_return_empty(world, eu, ap):
    world.tick(births)
    for members in (("ap", "eu"), ("ap", "eu", "us")):
        eu.reload(members)
        ap.reload(members)
        world.sleep(0.1)
    world.start("us", b"")
    world.tick(births)
    assert problems(eu) == []
