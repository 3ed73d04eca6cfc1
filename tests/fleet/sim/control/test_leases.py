"""An agent's lease expires before any coordinator declares it dead, despite failovers, pauses, drift and partitions."""

import pytest

from agent.fleet.control.core import lease
from tests.fleet.sim.control.world import World
from tests.harness.budget import sampled


@pytest.mark.parametrize("first", sampled(range(0, 60, 20)))
def test_lease_expires_before_the_agent_is_declared_dead(first: int) -> None:
    deaths = 0
    for seed in range(first, first + 20):
        world = World(seed)
        world.run(300.0)
        assert not world.wrong, f"seed {seed}"
        deaths += world.deaths
    assert deaths > 100


@pytest.mark.slow
def test_lease_expires_first_with_unbounded_delays() -> None:
    for seed in range(20):
        world = World(seed, stragglers=0.05)
        world.run(300.0)
        assert world.deaths and not world.wrong, f"seed {seed}"


@pytest.mark.slow
@pytest.mark.parametrize("broken", ["lease", "pause"])
def test_simulation_catches_broken_rules(monkeypatch: pytest.MonkeyPatch, broken: str) -> None:
    if broken == "lease":
        monkeypatch.setattr(lease.Timings, "lease_s", 4.5)
    else:
        monkeypatch.setattr(lease.LivenessDetector, "extends", lambda judge, now: True)
    wrong: list[str] = []
    for seed in range(200):
        world = World(seed)
        world.run(300.0)
        wrong += world.wrong
        if wrong:
            return
    raise AssertionError(f"no lease outlived its agent's death with a broken {broken}")
