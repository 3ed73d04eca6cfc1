"""An exclusive shard never has two owners under partitions, pauses and delays, and every disabled rule is caught."""

from collections.abc import Iterable
from typing import Any

import pytest

from tests.fleet.sim.shards.shards import TwoOwners, play

SEEDS = 15
SEEDS_MAX = 200
"""For failures that need a rare coincidence."""


def play_all(seeds: Iterable[int], **how: Any) -> None:
    for seed in seeds:
        play(seed, **how)


def test_an_exclusive_shard_has_one_owner_at_a_time() -> None:
    moved = 0
    for seed in range(SEEDS):
        judge = play(seed)
        assert judge.served > 100, seed
        moved += sum(len(owners) > 1 for owners in judge.owners.values())
    assert moved > SEEDS * 3


@pytest.mark.slow
def test_an_exclusive_shard_has_one_owner_with_unbounded_delays() -> None:
    assert sum(play(seed, stragglers=0.01).served for seed in range(SEEDS)) > 100 * SEEDS


@pytest.mark.slow
def test_retained_owners_keep_serving_while_unreachable() -> None:
    kept = sum(play(seed, keep=True).served for seed in range(5))
    assert kept > 1.1 * sum(play(seed).served for seed in range(5))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("broken", "seed"),
    [
        ("no lease", 0),
        ("nobody lets go", 1),
        ("lease before documents", 3),
        ("no guard", 1),
        ("two leaders", 4),
    ],
)
def test_disabled_rule_allows_two_owners(broken: str, seed: int) -> None:
    """`seed` is a schedule known to show the failure; others are tried after it."""
    with pytest.raises(TwoOwners):
        play_all((seed, *range(SEEDS_MAX)), broken=broken)


@pytest.mark.slow
def test_excess_clock_drift_allows_two_owners() -> None:
    with pytest.raises(TwoOwners):
        play_all(range(107, SEEDS_MAX), drift=0.2)
