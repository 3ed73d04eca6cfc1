"""A rollout's steps as moves of slices within one shard set."""

import pytest

from agent.core.placement.model import Loads, Member
from agent.core.placement.slots import SLOTS
from agent.fleet.coordinator.canaries import Canary
from agent.fleet.coordinator.shards.planner import Owner, ShardPlanner
from agent.fleet.coordinator.shards.policy import OperatorOverrides, PlacementHistory, ShardPolicy
from agent.fleet.placement.handover import HeldSlots

MODES = ["affinity", "slices", "exclusive"]
LOADS = Loads()


class Set:
    """Owners apply each map at once. Those whose names begin with `new` are the canary."""

    def __init__(self, mode, *names):
        self.planner = ShardPlanner("chat", ShardPolicy(mode=mode), None, PlacementHistory())
        self.names, self.down, self.busy = list(names), set(), ()

    def owners(self):
        held = HeldSlots(self.planner.map.version if self.planner.map else 0, self.busy)
        return {
            name: Owner(Member(name, address=name), "alive", name not in self.down, held, canary="chat-2" if name.startswith("new") else "")
            for name in self.names
        }

    def settle(self, share, spread=False):
        """Return the owner of each slot."""
        self.planner.canary = Canary("chat", "chat-2", share)
        for _ in range(50):
            change = self.planner.next(self.owners(), OperatorOverrides(), LOADS, 0.0, True, spread)
            if change is None:
                return [one.owners[0] for one in self.planner.map.slices() for _ in range(one.start, one.end)]
            self.planner.map = change.map
        raise AssertionError("the map keeps changing")


@pytest.mark.parametrize("spread", [False, True])
@pytest.mark.parametrize("mode", MODES)
def test_each_step_adds_its_share_of_the_slots_to_the_canary(mode, spread):
    shards = Set(mode, "old-1", "old-2", "new-1", "new-2")
    assert set(shards.settle(0.0, spread)) == {"old-1", "old-2"}
    for share, count in ((0.01, 164), (0.25, 4096), (1.0, SLOTS)):
        owners = shards.settle(share, spread)
        assert set(owners[SLOTS - count :]) == {"new-1", "new-2"}
        assert set(owners[: SLOTS - count]) == ({"old-1", "old-2"} if share < 1 else set())
        assert set(shards.planner.map.canary) == {"new-1", "new-2"}
    assert set(shards.settle(0.0, spread)) == {"old-1", "old-2"}
    assert shards.planner.map.canary == ()


def test_a_busy_exclusive_slot_changes_version_only_when_it_is_released():
    shards = Set("exclusive", "old", "new")
    shards.settle(0.0)
    shards.busy = (SLOTS - 5,)
    assert [slot for slot, owner in enumerate(shards.settle(1.0)) if owner == "old"] == [SLOTS - 5]
    shards.busy = ()
    assert set(shards.settle(1.0)) == {"new"}


@pytest.mark.parametrize("mode", MODES)
def test_the_old_version_serves_the_slots_of_a_canary_that_is_down(mode):
    shards = Set(mode, "old", "new")
    assert shards.settle(0.5).count("new") == SLOTS // 2
    shards.down = {"new"}
    assert set(shards.settle(0.5)) == {"old"}


@pytest.mark.parametrize("mode", MODES)
def test_a_canary_gets_nothing_beyond_its_share_until_the_old_version_is_gone(mode):
    shards = Set(mode, "old", "new")
    shards.settle(0.0)
    shards.down = {"old"}
    assert set(shards.settle(0.0)) == {"old"}
    shards.names.remove("old")
    assert set(shards.settle(0.0)) == {"new"}


def test_a_joined_set_leaves_only_once_its_callers_have_rerouted():
    shards = Set("exclusive", "old", "new")
    shards.planner.joining = "chat-2"
    shards.settle(1.0)
    shards.planner.joining, shards.planner.awaits_callers = "", True
    assert (set(shards.settle(0.0)), shards.planner.map.joined) == ({"old"}, "chat-2")
    shards.planner.awaits_callers = False
    assert (set(shards.settle(0.0)), shards.planner.map.joined) == ({"old"}, "")


def test_a_manual_move_cannot_change_a_slots_version():
    shards = Set("slices", "old", "new")
    shards.settle(0.5)
    with pytest.raises(ValueError, match="the canary is due slots 8192-16383"):
        shards.planner.move(0, 1, "new", shards.owners(), OperatorOverrides(), LOADS, True)
