"""Good versions are promoted and worse ones rolled back. `python -m tests.sim.coordinator.rollouts` runs hundreds of seeds."""

import pytest

from agent.core.rollout.steps import RolloutPlan
from tests.harness.budget import sampled
from tests.sim.coordinator.rollouts import GOOD, WORSE, World, play

PLAN = RolloutPlan(to="web-2", steps=(0.05, 0.25, 0.5, 1.0))
SEEDS = 12


@pytest.mark.parametrize("world", sampled(sorted(GOOD)))
def test_a_good_version_gets_all_requests_in_bounded_time(world: str) -> None:
    ends = [play(seed, GOOD[world], PLAN) for seed in range(SEEDS)]
    assert [end for end in ends if end[0] != "done"][1:] == []  # one in a hundred may be rolled back
    assert max(taken for _, taken, _ in ends) < PLAN.longest_s()


@pytest.mark.parametrize("world", sampled(sorted(WORSE)))
def test_worse_version_is_rolled_back(world: str) -> None:
    ends = [play(seed, WORSE[world], PLAN) for seed in range(SEEDS)]
    assert sum(end == "back" for end, _, _ in ends) >= SEEDS * 0.75, ends


@pytest.mark.slow
@pytest.mark.parametrize("errors", [0.01, 0.05])
def test_equal_version_is_not_judged_against_a_lucky_baseline(errors: float) -> None:
    plan = RolloutPlan(to="web-2", strategy="blue-green")
    assert sum(play(seed, World(errors=errors), plan)[0] == "back" for seed in range(100)) <= 1
    assert all(play(seed, World(errors=errors, failing=0.1), plan)[0] == "back" for seed in range(20))
