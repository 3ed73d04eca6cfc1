import asyncio

import pytest

from tests.roleplay.unit.rooms.rig import Agent, DelayedExecutorLoop


@pytest.fixture
def agent(monkeypatch):
    with asyncio.Runner(loop_factory=DelayedExecutorLoop) as runner:
        agent = Agent(runner.get_loop())
        for module in ("api", "clock", "connection", "management", "room"):
            monkeypatch.setattr(f"agent.roleplay.rooms.{module}.time", agent)
        yield agent
