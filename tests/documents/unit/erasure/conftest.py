"""Real stores on SQLite, with simulated time."""

import time

import pytest

from agent.documents.partitions.leases import LEASE_S
from tests.documents.sim.world import World
from tests.documents.unit.erasure.agents import Agent


@pytest.fixture
def world(tmp_path):
    with World(tmp_path / "current") as world:
        yield world


@pytest.fixture
def node(world):
    return world.start("eu/1")


@pytest.fixture
def serve(monkeypatch):
    """A function that puts the services of an agent on a node."""
    agents = []

    def serve(node):
        monkeypatch.setattr(time, "time", lambda: node.world.now)
        agents.append(Agent(node))
        return agents[-1]

    yield serve
    for agent in agents:
        agent.close()


@pytest.fixture
def agent(serve, node):
    return serve(node)


@pytest.fixture
def replaced_agent(serve, tmp_path):
    """It has not noticed yet that another agent has taken over its partitions."""
    with World(tmp_path / "shared", shared=("eu",)) as world:
        agent = serve(world.start("eu/1"))
        agent.wait(1)
        agent.node.paused = True
        world.now += LEASE_S + 1
        world.start("eu/2")
        world.run(1)
        yield agent
