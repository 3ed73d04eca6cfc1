"""What the coordinator keeps while agents and shard sets come and go."""

import asyncio
from unittest.mock import Mock

import pytest

from agent.fleet.control.core.messages import VERSION, Heartbeat, Leave, Register
from agent.fleet.control.core.report_delta import DeltaEncoder
from agent.fleet.coordinator.audit import Audit
from agent.fleet.coordinator.config import CoordinatorConfig
from agent.fleet.coordinator.fleet import Fleet
from agent.fleet.coordinator.part import Context
from agent.fleet.coordinator.shards.assigner import MAPS, ShardsPart
from agent.fleet.coordinator.shards.policy import ShardPolicy
from agent.fleet.coordinator.store.memory import MemoryStore
from tests.harness.simulated_loop import SimulatedLoop


class Leader:
    """Places shards in simulated time. Each agent is named after its set."""

    def __init__(self, runner):
        self.run = runner.run
        now = runner.get_loop().time
        self.fleet = Fleet(now=now)
        self.store = MemoryStore()
        self.part = ShardsPart(Context(self.fleet, self.store, Audit(self.store, "a", now), Mock(), CoordinatorConfig(), "a", now, now))
        term = self.run(self.store.campaign("coordinator", "a"))
        self.fleet.lead(term.number)
        self._task = runner.get_loop().create_task(self.part.lead(term))

    def join(self, name):
        self.fleet.on_message(name, Register(VERSION, 1), 0)
        self.fleet.on_message(name, DeltaEncoder().report({"shards": {name: {"address": "127.0.0.1:1"}}}), 0)
        self._wait()

    def leave(self, name):
        self.fleet.on_message(name, Leave(), 0)
        self._wait()

    def _wait(self):
        for _ in range(24):
            for name in self.fleet.agents:
                self.fleet.on_message(name, Heartbeat(1), 0)
            self.fleet.poll()
            self.run(asyncio.sleep(0.25))
        assert not self._task.done()

    def stored_sets(self):
        entries, _ = self.run(self.store.list(MAPS))
        return [entry.key.removeprefix(MAPS) for entry in entries]


@pytest.fixture
def leader(monkeypatch):
    monkeypatch.setattr("agent.fleet.coordinator.fleet.FORGET_S", 3.0)
    monkeypatch.setattr("agent.fleet.coordinator.shards.assigner.SETS_MAX", 1)
    with asyncio.Runner(loop_factory=SimulatedLoop) as runner:
        yield Leader(runner)


def test_a_set_without_agents_keeps_its_map_but_no_plans(leader):
    leader.join("carts")
    assert leader.part.plans["carts"]
    leader.leave("carts")
    assert leader.stored_sets() == ["carts"]
    assert leader.part.plans == {}
    assert leader.part.controller.planners["carts"]._up == {}


def test_a_new_set_replaces_only_one_without_agents(leader):
    leader.join("carts")
    leader.join("lore")
    assert leader.stored_sets() == ["carts"]
    leader.leave("carts")
    assert leader.stored_sets() == ["lore"]
    assert list(leader.fleet.topics.latest) == ["shards/lore"]


def test_a_set_with_a_policy_is_never_replaced(leader):
    leader.join("carts")
    leader.run(leader.part.set_policy(leader.part.controller, "carts", ShardPolicy(), "operator"))
    leader.leave("carts")
    leader.join("lore")
    assert leader.stored_sets() == ["carts"]
