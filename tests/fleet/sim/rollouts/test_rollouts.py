"""Good versions are promoted and worse ones rolled back. `python -m tests.fleet.sim.rollouts.rollouts` runs hundreds of seeds."""

from random import Random

import pytest

from agent.fleet.coordinator.rollouts.core.steps import RolloutPlan
from tests.fleet.sim.rollouts import keyed_rollouts, streaming_rollouts
from tests.fleet.sim.rollouts.rollouts import GOOD, WORSE, Version, World, play, run_rollout
from tests.harness.budget import sampled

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


@pytest.mark.parametrize("replies", streaming_rollouts.GOOD)
def test_stopped_replies_do_not_count_against_a_version(replies):
    assert [streaming_rollouts.play(seed, *streaming_rollouts.GOOD[replies])[0] for seed in range(3)] == ["done"] * 3


@pytest.mark.parametrize("replies", streaming_rollouts.WORSE)
def test_a_version_that_fails_without_a_5xx_is_rolled_back(replies):
    assert streaming_rollouts.play(0, *streaming_rollouts.WORSE[replies])[0] == "back"


@pytest.mark.parametrize(("world", "seed"), [("300 rooms", 1), ("cached pages", 0), ("cached pages, 300 rooms", 0)])
def test_slow_rooms_and_a_cold_cache_do_not_count_against_a_version(world, seed):
    assert keyed_rollouts.play(seed, keyed_rollouts.EQUAL[world])[0] == "done"
    assert keyed_rollouts.play(seed, keyed_rollouts.EQUAL[world], has_tallies=False)[0] == "back"


@pytest.mark.parametrize("world", keyed_rollouts.BROKEN)
def test_a_worse_version_is_still_rolled_back_with_rooms_or_a_cache(world):
    assert keyed_rollouts.play(0, keyed_rollouts.BROKEN[world])[0] == "back"


@pytest.mark.parametrize(("errors", "end"), [(0, "pause"), (1, "back")])
def test_a_step_without_a_comparison_does_not_advance(errors, end):
    """One sticky client sends all requests."""
    old, new = Version(Random(1)), Version(Random(2))

    def serve(share, *_):
        (new if share else old).serve(50, 1.0, 0.0, errors if share else 0.0)
        return {"services": {"web": old.stats(), "web-2": new.stats()}}

    assert run_rollout(PLAN, serve)[0] == end
