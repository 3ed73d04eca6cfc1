"""Shard planning after repeated owner deaths and after coordinator state loss."""

from collections.abc import Iterable
from typing import Any
from unittest.mock import Mock

import pytest

from agent.core.placement.model import Loads, Member
from agent.core.placement.slots import SLOTS
from agent.core.placement.table import Shard, SlotTable
from agent.fleet.coordinator.shards.planner import Owner, ShardPlanner
from agent.fleet.coordinator.shards.policy import OperatorOverrides, PlacementHistory, ShardPolicy
from agent.fleet.placement.document import ShardMap
from agent.fleet.placement.handover import HeldSlots
from agent.proxy.shards.shard_set import ShardSet

NAMES = tuple(f"web-{number}" for number in range(6))
POISON_SLOT = 7000


def owners(planner: ShardPlanner, dead: Iterable[str] = (), version: int | None = None, names: Iterable[str] = NAMES) -> dict[str, Owner]:
    """All owners, with the latest map or `version`. Each crashes in a request for `POISON_SLOT`."""
    knows = version if version is not None else planner.map.version if planner.map is not None else 0
    gone = set(dead)
    return {
        name: Owner(Member(name), "dead" if name in gone else "alive", True, HeldSlots(knows), knows, suspects=(POISON_SLOT,))
        for name in names
    }


def look(
    planner: ShardPlanner, there: dict[str, Owner], wall: float, sure: bool = True, overrides: OperatorOverrides | None = None
) -> bool:
    """Apply the planner's decision and return whether there was one."""
    planner.record_crashes(there, wall)
    change = planner.next(there, overrides or OperatorOverrides(), Loads(), wall, sure, False)
    if change is not None:
        planner.map = change.map
    return change is not None


def owner_of(planner: ShardPlanner, slot: int) -> str:
    assert planner.map is not None
    return next(one.owners[0] if one.owners else "" for one in planner.map.slices() if one.start <= slot < one.end)


def test_poison_key_does_not_get_a_fourth_host() -> None:
    planner = ShardPlanner("carts", ShardPolicy(mode="slices"), None, PlacementHistory())
    look(planner, owners(planner), 0.0)
    dead: list[str] = []
    for death in range(5):
        victim = owner_of(planner, POISON_SLOT)
        if victim not in dead:
            dead.append(victim)
        look(planner, owners(planner), 10.0 * death)  # they live long enough to own it
        look(planner, owners(planner, dead), 10.0 * death + 5.0)
    assert len(dead) == 3
    assert owner_of(planner, POISON_SLOT) == dead[-1]
    assert planner.map is not None
    orphans = sum(one.end - one.start for one in planner.map.slices() if one.owners[0] in dead)
    assert orphans == 1
    # Ten minutes later it is tried again.
    look(planner, owners(planner, dead), 1000.0)
    assert owner_of(planner, POISON_SLOT) not in dead


def test_coordinator_without_state_waits_for_all_releases() -> None:
    planner = ShardPlanner("carts", ShardPolicy(mode="exclusive"), None, PlacementHistory())
    assert look(planner, owners(planner, version=40), 0.0, sure=False)
    assert planner.map is not None and planner.map.version == 41
    assert owner_of(planner, 0) == ""
    assert not look(planner, owners(planner), 1.0, sure=False)  # an owner may not have reported yet
    assert not look(planner, owners(planner, version=40), 5.0)
    assert look(planner, owners(planner), 6.0)
    assert planner.map.version == 42 and owner_of(planner, 0) in NAMES


def test_a_silent_owner_is_kept_until_somebody_buries_it() -> None:
    planner = ShardPlanner("carts", ShardPolicy(mode="exclusive", silent_owners="keep"), None, PlacementHistory())
    for wall in range(3):
        look(planner, owners(planner), wall)
    mine: ShardMap | None = planner.map
    assert mine is not None and mine.keeps
    victim = owner_of(planner, 0)
    assert not look(planner, owners(planner, [victim]), 10.0)
    assert look(planner, owners(planner, [victim]), 20.0, overrides=OperatorOverrides(removed={victim: 1.0}))
    assert owner_of(planner, 0) not in ("", victim)


@pytest.mark.parametrize("mode", ["affinity", "slices"])
def test_flapping_owner_must_stabilize_before_regaining_shards(mode: Any) -> None:
    planner = ShardPlanner("carts", ShardPolicy(mode=mode), None, PlacementHistory())
    look(planner, owners(planner), 0.0)

    def has_some() -> bool:
        assert planner.map is not None
        return any("web-2" in one.owners for one in planner.map.slices())

    for fall in range(1, 4):
        assert has_some()
        look(planner, owners(planner, ["web-2"]), 10.0 * fall)
        assert not has_some()
        look(planner, owners(planner), 10.0 * fall + 5.0)
    assert not has_some()
    look(planner, owners(planner), 89.0)
    assert not has_some()
    look(planner, owners(planner), 91.0)
    assert has_some()


def test_a_rolling_update_quarantines_nothing():
    planner = ShardPlanner("carts", ShardPolicy(mode="slices", quarantine_crashes=1), None, PlacementHistory())
    look(planner, owners(planner), 0.0)
    look(planner, owners(planner), 1.0)
    stopping = Owner(Member("web-0", draining=True), "alive", up=False, knows=9)
    look(planner, owners(planner) | {"web-0": stopping}, 2.0)
    assert planner.remembered.deaths == ()


def test_a_set_keeps_the_namespaces_of_its_owners_and_admits_no_other():
    planner = ShardPlanner("carts", ShardPolicy(mode="slices"), None, PlacementHistory())
    look(planner, owners(planner, names=["a", "b"]), 0.0)
    staging = {"c": Owner(Member("c"), "alive", namespace="test", started_at=1.0)}
    assert not planner.bind_namespaces(owners(planner, names=["a", "b"]) | staging), "the owners have not reported yet"
    reported = {name: Owner(Member(name), "alive", namespace=f"shop-{name}", started_at=2.0) for name in "ab"}
    assert planner.bind_namespaces(reported | staging)
    assert planner.remembered.namespaces == ("shop-a", "shop-b")
    assert not look(planner, reported | staging, 1.0)


@pytest.mark.parametrize(
    ("mine", "leaving", "generation", "is_cut"),
    [(True, False, 1, False), (True, True, 2, False), (True, False, 3, True), (False, True, 3, True)],
    ids=["stayed", "is about to move", "was away", "is moving on"],
)
def test_a_suspended_request_continues_only_if_its_slice_had_no_other_owner(mine, leaving, generation, is_cut):
    shards, ticket = ShardSet("carts"), Mock(slot=0, is_suspended=True)
    shards.exclusive = True
    shards.install(SlotTable(1, [Shard(0, SLOTS, [], [], 1, leaving=not mine, mine=True)]))
    shards.tickets[ticket] = None
    shards.install(SlotTable(3, [Shard(0, SLOTS, [], [], generation, leaving, mine)]))
    assert ticket.cut.called == is_cut
