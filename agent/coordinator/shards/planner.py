"""Computes the next map of one shard set from live owners and their reports. No I/O.

The caller invokes `next`, stores the change, then publishes it. In between, the agents in `taken` must not get a lease.
"""

from collections.abc import Collection, Mapping
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from agent.coordinator.shards.policy import OperatorOverrides, PlacementHistory, ShardPolicy
from agent.core.placement.document import MemberAddress, ShardMap, rows_of
from agent.core.placement.handover import HeldSlots, joined, settle
from agent.core.placement.model import Loads, Member, Move, Plan, Slice, imbalance
from agent.core.placement.poison_keys import OwnerCrash, deadly, recent
from agent.core.placement.ring import plan_ring
from agent.core.placement.slicer import plan_slices
from agent.core.placement.slots import SLOTS

NOBODY: Final = (Slice(0, SLOTS),)
FALLS: Final = 3
"""An owner that has failed so often within `deadly_window` is given its share only after it has answered for `interval`."""
HEARD_VERSION_MAX: Final = 2**53
"""No version of a map is ever so high; an agent that says so must not lift it to where nobody can say it any more."""


class Owner(Struct, frozen=True):
    """An agent whose instance can own shards of the set, as the fleet knows it. state: of `AgentRecord`. up: its application answers.
    knows: the version of the map that it has applied, from its acknowledgements."""

    member: Member
    state: str
    up: bool = True
    held: HeldSlots = HeldSlots()
    knows: int = 0

    @property
    def there(self) -> bool:
        return self.state in ("alive", "suspect")


class Change(Struct, frozen=True):
    """The next map, and why. taken: silent owners that it takes something from: no lease for them before it is published."""

    map: ShardMap
    plan: Plan | None
    taken: frozenset[str]


class ShardPlanner:
    """`map` is the one that is published; None while there has been none."""

    def __init__(self, name: str, policy: ShardPolicy, known: ShardMap | None, remembered: PlacementHistory) -> None:
        self.name = name
        self.policy = policy
        self.map = known
        self.remembered = remembered
        self._up: dict[str, bool] = {}

    def next(
        self, owners: Mapping[str, Owner], overrides: OperatorOverrides, loads: Loads, wall: float, sure: bool, spread: bool
    ) -> Change | None:
        """None: all is as it should be. sure: every agent that has a lease has been heard by now. spread: even out load too."""
        policy = self.policy
        version = self._version(owners)
        if policy.mode == "exclusive" and (self.map is None or self.map.mode != "exclusive"):
            # Who has what by a map that is not known here, or by no map at all, must have let go of it before anybody gets anything.
            return Change(self._map(NOBODY, owners, version), None, frozenset())
        slices = self.map.slices() if self.map is not None else ()
        if slices == NOBODY:
            if not sure or not all(one.held.version >= version - 1 for one in owners.values() if one.there):
                return None
            slices = ()
        members = self._members(owners, overrides, wall)
        if not members:
            return None
        pinned = self._pinned(slices, owners, overrides, wall)
        rules = policy.rules()
        if policy.mode == "affinity":
            plan = plan_ring(slices, members, loads, rules, pinned, spread)
        else:
            plan = plan_slices(slices, members, loads, rules, version, pinned, spread)
        change = self._settled(plan, owners, overrides, version, sure)
        if self.map is not None and replace(change.map, version=self.map.version) == self.map:
            return None
        return change

    def move(
        self, start: int, end: int, to: str, owners: Mapping[str, Owner], overrides: OperatorOverrides, loads: Loads, sure: bool
    ) -> Change | None:
        """Slots from `start` up to `end` are to be that agent's, whatever the load says. None: they are. Raises ValueError where that
        cannot be."""
        if self.map is None or not self.map.rows or self.policy.mode == "affinity":
            raise ValueError(f"{self.name} has no slices that can be moved: in affinity mode the hash ring places every key")
        able = [name for name, one in owners.items() if one.there and one.up and not one.member.draining and name not in overrides.drained]
        if to not in able:  # the next plan would take it from there again
            known = "one that can own shards now" if to in owners else "an agent of this set"
            raise ValueError(f"found {to!r}, expected {known}: {', '.join(sorted(able)) or 'there is none'}")
        version = self._version(owners)
        slices: list[Slice] = []
        moves = []
        for one in self.map.slices():
            for low, high in ((one.start, min(one.end, start)), (max(one.start, start), min(one.end, end)), (max(one.start, end), one.end)):
                if low >= high:
                    continue
                moved = start <= low < end and (one.to or one.owners) != (to,)
                if moved:
                    moves.append(Move(low, high, one.owners, (to,), round(loads.of(low, high), 6), "moved by hand"))
                target = (to,) if moved and one.owners != (to,) else () if moved else one.to
                generation = one.generation if bool(target) == bool(one.to) else version
                slices.append(Slice(low, high, one.owners, generation, target))
        if not moves:
            return None
        share = sum(move.end - move.start for move in moves) / SLOTS
        members = {name: owners[name].member for name in able}
        before, after = (
            round(imbalance((replace(one, owners=one.to or one.owners) for one in some), members, loads), 4)
            for some in (self.map.slices(), slices)
        )
        plan = Plan("moved by hand", tuple(slices), tuple(moves), 0, 0, 0.0, round(share, 6), before, after)
        return self._settled(plan, owners, overrides, version, sure)

    def _version(self, owners: Mapping[str, Owner]) -> int:
        """Of the next map: above all that agents have heard, also from a coordinator that has forgotten everything since."""
        heard = [one.held.version for one in owners.values() if one.held.version < HEARD_VERSION_MAX]
        return max(self.map.version if self.map is not None else 0, *heard, 0) + 1

    def _settled(self, plan: Plan, owners: Mapping[str, Owner], overrides: OperatorOverrides, version: int, sure: bool) -> Change:
        """The plan, as far as those who have to have let go."""
        taken: set[str] = set()

        def free(name: str, one: Slice) -> bool:
            if self.policy.mode != "exclusive":
                return True
            owner = owners.get(name)
            if owner is not None and owner.there:
                return owner.held.free(one)
            if (owner is None and not sure) or self._kept(name, owners, overrides):
                return False
            taken.add(name)
            return True

        settled = settle(plan.slices, version, free)
        if self.policy.mode == "affinity":
            settled = joined(settled)
        changed = bool(plan.moves or plan.splits or plan.merges)
        return Change(self._map(settled, owners, version), plan if changed else None, frozenset(taken))

    def _map(self, slices: Collection[Slice], owners: Mapping[str, Owner], version: int) -> ShardMap:
        policy = self.policy
        members: dict[str, Member | MemberAddress] = {place.id: place for place in self.map.places} if self.map is not None else {}
        members.update({name: owner.member for name, owner in owners.items()})
        places, rows = rows_of(slices, members)
        keeps = policy.mode == "exclusive" and policy.silent_owners == "keep"
        return ShardMap(self.name, policy.mode, version, places, rows, policy.hold, policy.drain, keeps)

    def _members(self, owners: Mapping[str, Owner], overrides: OperatorOverrides, wall: float) -> list[Member]:
        """Who may own: those who are there and whose application answers; where it does nowhere, moving shards would help nobody. One that
        has nothing and keeps failing waits: each time, its share would go there and back."""
        there = [owner for owner in owners.values() if owner.there]
        known = {place.id for place in self.map.places} if self.map is not None else set()
        waits = self._unsteady(wall) - known
        up = [owner for owner in there if owner.up and owner.member.id not in waits]
        up = up or [owner for owner in there if owner.member.id in known] or there
        return [replace(one.member, draining=True) if one.member.id in overrides.drained else one.member for one in up]

    def _pinned(self, slices: Collection[Slice], owners: Mapping[str, Owner], overrides: OperatorOverrides, wall: float) -> frozenset[int]:
        """Slots that stay where they are: those that kill their hosts, and those of silent owners that are to be kept."""
        pinned = set(self.deadly(wall))
        for one in slices:
            if any(self._kept(name, owners, overrides) for name in one.owners):
                pinned.update(range(one.start, one.end))
        return frozenset(pinned)

    def _kept(self, name: str, owners: Mapping[str, Owner], overrides: OperatorOverrides) -> bool:
        """Whether it is silent, and may be serving all the same."""
        if self.policy.mode != "exclusive" or self.policy.silent_owners != "keep" or name in overrides.buried:
            return False
        return name not in owners or owners[name].state == "dead"

    def _unsteady(self, wall: float) -> set[str]:
        """Owners that failed again and again, the last time within `interval`."""
        falls: dict[str, list[float]] = {}
        for death in recent(self.remembered.deaths, wall, self.policy.deadly_window):
            falls.setdefault(death.member, []).append(death.at)
        return {name for name, at in falls.items() if len(at) >= FALLS and wall - at[-1] < self.policy.interval}

    # -- keys that kill their hosts

    def deadly(self, wall: float) -> frozenset[int]:
        """Slots that are not given to another instance for now. Never any in mode affinity: there, others answer for an owner that is gone,
        so that it protects nobody to leave its keys with it."""
        policy = self.policy
        if policy.mode == "affinity":
            return frozenset()
        return deadly(recent(self.remembered.deaths, wall, policy.deadly_window), policy.deadly_hosts)

    def mourn(self, owners: Mapping[str, Owner], wall: float) -> bool:
        """Take note of owners that died, or whose application did, since the last call; whether there are any."""
        found = []
        for name, owner in owners.items():
            up = owner.up and owner.state != "dead"
            if self._up.get(name, False) and not up and owner.state != "left" and self.map is not None:
                held = tuple((one.start, one.end) for one in self.map.slices() if name in one.owners and one.generation <= owner.knows)
                found.append(OwnerCrash(name, wall, held))
            self._up[name] = up
        if found:
            deaths = recent((*self.remembered.deaths, *found), wall, self.policy.deadly_window)
            self.remembered = replace(self.remembered, deaths=deaths)
        return bool(found)
