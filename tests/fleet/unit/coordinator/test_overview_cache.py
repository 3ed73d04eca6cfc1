"""Viewers of a large fleet's overview leave the coordinator time for its other work."""

import asyncio
import json
from itertools import count
from types import SimpleNamespace

import pytest

from agent.fleet.coordinator.config import CoordinatorConfig
from agent.fleet.coordinator.console import server


@pytest.mark.parametrize(("cost_s", "interval_s"), [(0.01, 1), (1, 10)])
def test_a_costly_overview_is_cached_for_longer(monkeypatch, cost_s, interval_s):
    monkeypatch.setattr(server, "thread_time", count(step=cost_s).__next__)
    fleet = SimpleNamespace(agents={})
    context = SimpleNamespace(config=CoordinatorConfig(), fleet=fleet, checks={}, problem_sources={}, own_groups=list, wall=float)
    console = server.ConsolePart(context, (0.1,))

    def computed_at(now):
        context.now = context.wall = lambda: now
        return json.loads(asyncio.run(console.overview(None)).text)["at"]

    assert {computed_at(step / 2) for step in range(40)} == set(range(0, 20, interval_s))
