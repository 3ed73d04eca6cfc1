import pytest

from tests.roleplay.sim.cells.world import World, empty_cells


@pytest.fixture
def world():
    with World(empty_cells()) as world:
        yield world
        assert world.errors() == []


@pytest.fixture
def ap(world):
    return world["ap"]


@pytest.fixture
def eu(world):
    return world["eu"]


@pytest.fixture
def us(world):
    return world["us"]
