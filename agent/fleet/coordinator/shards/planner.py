"""Computes the next map of one shard set from live owners and their reports. No I/O.

The caller invokes `next`, stores the change, then publishes it. In between, the agents in `taken` must not get a lease.
"""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct, structs
from msgspec.structs import replace

from agent.core.placement.model import Loads, Member, Move, RebalancePlan, Slice, imbalance
from agent.core.placement.poison_keys import SUSPECTS_MAX, OwnerCrash, poisoned_slots, recent
from agent.core.placement.ring import plan_ring
from agent.core.placement.slots import SLOTS
from agent.fleet.coordinator.canaries import Canary
from agent.fleet.coordinator.shards.key_spelling import next_keys
from agent.fleet.coordinator.shards.policy import OperatorOverrides, PlacementHistory, ShardPolicy
from agent.fleet.placement.canary import first_canary_slot, plan_versions
from agent.fleet.placement.document import Keys, MemberAddress, ShardMap, rows_of
from agent.fleet.placement.handover import HeldSlots, isolate, joined, settle
from agent.fleet.placement.slicer import first_cut, plan_slices

UNASSIGNED: Final = (Slice(0, SLOTS),)
FALLS: Final = 3
"""An owner with this many failures within `quarantine_window` gets shards only after `interval` without another."""
REPORTED_VERSION_MAX: Final = 2**53
"""Higher versions in agent reports are ignored, so a faulty agent cannot make the map version overflow."""


class Owner(Struct, frozen=True):
    """An agent that can own shards of the set.

    `state` comes from `AgentRecord`, `up` is whether its replica is ready, and `knows` is the last map version it acknowledged.
    """

    member: Member
    state: str
    up: bool = True
    held: HeldSlots = HeldSlots()
    knows: int = 0
    namespace: str = ""
    started_at: float = 0.0
    """0 until the agent has reported."""
    has_shards: bool = False
    """Whether it owns slices by its own map, which a coordinator without state does not know."""
    suspects: tuple[int, ...] = ()
    """The slots of the requests that its crash cut off."""
    canary: str = ""
    """The version's name, if the owner gets slices only through a rollout."""
    keys: Keys | None = None
    """See `ShardReport`. None until the agent has reported."""
    relay_key: str = ""

    @property
    def is_live(self) -> bool:
        return self.state in ("alive", "suspect")


class Change(Struct, frozen=True):
    """The next map and its plan. `taken` lists unresponsive owners that lose shards; they get no lease until it is published."""

    map: ShardMap
    plan: RebalancePlan | None
    taken: frozenset[str]


class ShardPlanner:
    """Plans one set. `map` is the published map, or None before the first."""

    def __init__(self, name: str, policy: ShardPolicy, known: ShardMap | None, history: PlacementHistory) -> None:
        self.name = name
        self.policy = policy
        self.map = known
        self.remembered = history
        self.has_policy = True
        """False while `policy` is only the default."""
        self.canary: Canary | None = None
        """That of the set's latest rollout."""
        self.joining = ""
        """The set whose owners are that canary, while the rollout needs them."""
        self.awaits_callers = False
        """Some callers of the joined set may not have rerouted their requests yet."""
        self._up: dict[str, bool] = {}

    def policy_json(self) -> dict[str, Any]:
        """Return the policy as the API shows it."""
        return structs.asdict(self.policy) | {"namespaces": list(self.remembered.namespaces)}

    def next(
        self, owners: Mapping[str, Owner], overrides: OperatorOverrides, loads: Loads, wall: float, sure: bool, spread: bool
    ) -> Change | None:
        """Return the next change, or None if none is needed.

        `sure` means that every lease holder has contacted this leader. `spread` also rebalances load.
        """
        policy = self.policy
        version = self._version(owners)
        if policy.mode == "exclusive" and (self.map is None or self.map.mode != "exclusive"):
            # Publish an empty map first: agents must release shards held under an unknown map, or none, before any are assigned.
            return Change(self._map(UNASSIGNED, owners, version, sure), None, frozenset())
        if self.map is not None and self.map.joined != self._joined():
            return Change(replace(self.map, version=version, joined=self._joined()), None, frozenset())
        slices = self.map.slices() if self.map is not None else ()
        if slices == UNASSIGNED:
            if not sure or not all(one.held.version >= version - 1 for one in owners.values() if one.is_live):
                return None
            slices = ()
        stable, canary = self._versions(owners, overrides, wall)
        if not stable:
            return None
        quarantined = self.quarantined_slots(wall)
        slices = isolate(slices, quarantined)
        pinned = self._pinned(slices, owners, overrides, quarantined)
        rules = policy.rules()

        def plan_range(within: Sequence[Slice], members: Sequence[Member], range_loads: Loads, slots: range) -> RebalancePlan:
            if policy.mode != "affinity":
                return plan_slices(within, members, range_loads, rules, version, pinned, spread)
            return plan_ring(within, members, range_loads, rules, pinned.union(range(slots.start), range(slots.stop, SLOTS)), spread)

        if canary:
            plan = plan_versions(slices or first_cut(len(stable), rules), stable, canary, self._boundary(), loads, plan_range)
        else:
            plan = plan_range(slices, stable, loads, range(SLOTS))
        change = self._settled(plan, owners, overrides, version, sure)
        if self.map is not None and replace(change.map, version=self.map.version) == self.map:
            return None
        return change

    def move(
        self, start: int, end: int, to: str, owners: Mapping[str, Owner], overrides: OperatorOverrides, loads: Loads, sure: bool
    ) -> Change | None:
        """Move slots [`start`, `end`) to an agent regardless of load. None if it has them already. Raises ValueError if impossible."""
        if self.map is None or not self.map.rows or self.policy.mode == "affinity":
            raise ValueError(f"{self.name} has no slices that can be moved: in affinity mode the hash ring places every key")
        ready = (one.member for one in owners.values() if one.is_live and one.up and self.admits(one))
        eligible = [member.id for member in ready if not member.draining and member.id not in overrides.drained]
        if to not in eligible:  # the next plan would undo the move
            known = "one that can own shards now" if to in owners else "an agent of this set"
            raise ValueError(f"found {to!r}, expected {known}: {', '.join(sorted(eligible)) or 'there is none'}")
        boundary = self._boundary()
        if start < boundary if owners[to].canary else end > boundary:
            due = f"slots {boundary}-{SLOTS - 1}" if boundary < SLOTS else "no slots"
            raise ValueError(f"{to} runs the wrong version for these slots: the canary is due {due}")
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
        members = {name: owners[name].member for name in eligible}
        before, after = (
            round(imbalance((replace(one, owners=one.to or one.owners) for one in some), members, loads), 4)
            for some in (self.map.slices(), slices)
        )
        plan = RebalancePlan("moved by hand", tuple(slices), tuple(moves), 0, 0, 0.0, round(share, 6), before, after)
        return self._settled(plan, owners, overrides, version, sure)

    def _version(self, owners: Mapping[str, Owner]) -> int:
        """Return the next map version. It exceeds all that agents hold, even if the coordinator has lost its state."""
        reported = [one.held.version for one in owners.values() if one.held.version < REPORTED_VERSION_MAX]
        return max(self.map.version if self.map is not None else 0, *reported, 0) + 1

    def _settled(self, plan: RebalancePlan, owners: Mapping[str, Owner], overrides: OperatorOverrides, version: int, sure: bool) -> Change:
        """Turn the plan into a change, completing only the moves whose previous owners have released their slices."""
        taken: set[str] = set()

        def free(name: str, one: Slice) -> bool:
            if self.policy.mode != "exclusive":
                return True
            owner = owners.get(name)
            if owner is not None and owner.is_live:
                return owner.held.free(one)
            if (owner is None and not sure) or self._kept(name, owners, overrides):
                return False
            taken.add(name)
            return True

        settled = settle(isolate(plan.slices, self._busy_slots(plan.slices, owners)), version, free)
        if self.policy.mode == "affinity":
            settled = joined(settled)
        changed = bool(plan.moves or plan.splits or plan.merges)
        return Change(self._map(settled, owners, version, sure), plan if changed else None, frozenset(taken))

    def _busy_slots(self, slices: Collection[Slice], owners: Mapping[str, Owner]) -> list[int]:
        """Return the slots that keep an owner from releasing an exclusive slice whose move it has seen."""
        if self.policy.mode != "exclusive":
            return []
        releasing = [(one, owners[name]) for one in slices if one.to for name in one.owners if name in owners]
        return [slot for one, owner in releasing if owner.held.version >= one.generation for slot in owner.held.busy_in(one)]

    def _map(self, slices: Collection[Slice], owners: Mapping[str, Owner], version: int, sure: bool) -> ShardMap:
        policy = self.policy
        members: dict[str, Member | MemberAddress] = {place.id: place for place in self.map.places} if self.map is not None else {}
        members.update({name: owner.member for name, owner in owners.items()})
        places, rows = rows_of(slices, members)
        keeps = policy.mode == "exclusive" and policy.silent_owners == "keep"
        former = self.map.canary if self.map is not None else ()
        is_canary = {place.id: place.address in former for place in places}
        is_canary.update((name, bool(owner.canary)) for name, owner in owners.items())
        canary = tuple(place.address for place in places if is_canary[place.id])
        live = [owner for owner in owners.values() if owner.is_live and self.admits(owner)]
        has_silent_owner = keeps and any(place.id not in owners or owners[place.id].state == "dead" for place in places)
        is_complete = sure and not has_silent_owner and all(owner.started_at for owner in live)
        keys = next_keys(self.map, [(owner.keys, owner.held.version) for owner in live], is_complete)
        hosts = {owner.member.address.rpartition(":")[0].strip("[]") for owner in live}
        relayers = tuple(sorted(hosts))
        found = ShardMap(self.name, policy.mode, version, places, rows, policy.hold, policy.drain, keeps, keys=keys, relayers=relayers)
        return replace(found, canary=canary, joined=self._joined(), is_default=not self.has_policy, relay_keys=self._relay_keys(live))

    def _relay_keys(self, live: list[Owner]) -> tuple[str, ...]:
        """The map's keys stay until all owners have reported to this leader."""
        keys = {owner.relay_key for owner in live if owner.started_at}
        if self.map is not None and not all(owner.started_at for owner in live):
            keys.update(self.map.relay_keys or [""])
        return tuple(sorted(keys)) if any(keys) else ()

    # -- versions

    def _joined(self) -> str:
        """Return the set that shares the next map.

        One stays until its owners have handed over their last slice, and its callers know that. Their waiting requests would otherwise
        follow that set's own next map, to a second owner.
        """
        is_leaving = self.awaits_callers and not self.joining
        if self.map is not None and self.map.joined and (self.map.canary or is_leaving):
            return self.map.joined
        return self.joining

    def _boundary(self) -> int:
        return first_canary_slot(self.canary.share if self.canary is not None else 0.0)

    def _versions(self, owners: Mapping[str, Owner], overrides: OperatorOverrides, wall: float) -> tuple[list[Member], list[Member]]:
        """Return the members for the stable slots and for the canary's. Without one version, the other has all slots."""
        new = {name: owner for name, owner in owners.items() if owner.canary}
        stable = self._members({name: owner for name, owner in owners.items() if name not in new}, overrides, wall)
        if not stable:
            return self._members(new, overrides, wall), []
        due = self.canary.name if self.canary is not None and self.canary.share else ""
        canary = self._members({name: owner for name, owner in new.items() if owner.canary == due and owner.up}, overrides, wall)
        canary = [member for member in canary if not member.draining]
        if canary and all(member.draining for member in stable):
            return canary, []
        if canary:
            return stable, canary
        leaving = [replace(owner.member, draining=True) for owner in new.values() if owner.is_live]
        return stable if all(member.draining for member in stable) else [*stable, *leaving], []

    # -- members

    def _members(self, owners: Mapping[str, Owner], overrides: OperatorOverrides, wall: float) -> list[Member]:
        """Return the eligible owners: live agents with a healthy application.

        If none is healthy, the current owners stay, since moving would not help. A flapping agent without shards waits, to avoid moving its
        share back and forth.
        """
        live = [owner for owner in owners.values() if owner.is_live and self.admits(owner)]
        known = {place.id for place in self.map.places} if self.map is not None else set()
        flapping = self._flapping(wall) - known
        up = [owner for owner in live if owner.up and owner.member.id not in flapping]
        up = up or [owner for owner in live if owner.member.id in known] or live
        return [replace(one.member, draining=True) if one.member.id in overrides.drained else one.member for one in up]

    def _pinned(
        self, slices: Collection[Slice], owners: Mapping[str, Owner], overrides: OperatorOverrides, quarantined: frozenset[int]
    ) -> frozenset[int]:
        """Return the slots that must not move: those that crash their owners, and those kept by unresponsive owners.

        An owner that is being replaced hands over its quarantined slots too, since it will not come back to serve them.
        """
        pinned = set(quarantined)
        boundary = self._boundary()

        def is_replaced(name: str, slot: int) -> bool:
            return name in owners and (owners[name].member.draining or (bool(owners[name].canary) and slot < boundary))

        for one in slices:
            if one.start in pinned and all(is_replaced(name, one.start) for name in one.owners):
                pinned.difference_update(range(one.start, one.end))
            if any(self._kept(name, owners, overrides) for name in one.owners):
                pinned.update(range(one.start, one.end))
        return frozenset(pinned)

    def _kept(self, name: str, owners: Mapping[str, Owner], overrides: OperatorOverrides) -> bool:
        """Whether the owner is unresponsive but may still be serving."""
        if self.policy.mode != "exclusive" or self.policy.silent_owners != "keep" or name in overrides.removed:
            return False
        return name not in owners or owners[name].state == "dead"

    def _flapping(self, wall: float) -> set[str]:
        """Return the owners that failed repeatedly, most recently within `interval`."""
        failures: dict[str, list[float]] = {}
        for death in recent(self.remembered.deaths, wall, self.policy.quarantine_window):
            failures.setdefault(death.member, []).append(death.at)
        return {name for name, at in failures.items() if len(at) >= FALLS and wall - at[-1] < self.policy.interval}

    # -- namespaces

    def admits(self, owner: Owner) -> bool:
        """Whether the owner belongs to the set. Outside Kubernetes, the set's name is enough."""
        return not owner.namespace or owner.namespace in self.remembered.namespaces

    def bind_namespaces(self, owners: Mapping[str, Owner]) -> bool:
        """Add the namespaces of agents that own shards. If the set has none, take that of its oldest agent. Return whether any is new."""
        bound = set(self.remembered.namespaces)
        namespaced = [owner for owner in owners.values() if owner.is_live and owner.namespace]
        if self.remembered.has_fixed_namespaces or not namespaced:
            return False
        if self.map is not None and self.map.places:
            placed = {place.id for place in self.map.places}
            found = bound | {owner.namespace for owner in namespaced if owner.member.id in placed}
            if not found and any(owner.is_live and not owner.started_at for owner in owners.values()):
                return False  # the owners have yet to report to this leader
        else:
            found = bound | {owner.namespace for owner in namespaced if owner.has_shards}
        found = found or {min(namespaced, key=lambda owner: owner.started_at).namespace}
        self.remembered = replace(self.remembered, namespaces=tuple(sorted(found)))
        return found != bound

    # -- poison keys

    def quarantined_slots(self, wall: float) -> frozenset[int]:
        """Return the quarantined slots, which are not reassigned.

        Empty in affinity mode, where other instances serve a failed owner's keys anyway.
        """
        policy = self.policy
        if policy.mode == "affinity":
            return frozenset()
        return poisoned_slots(recent(self.remembered.deaths, wall, policy.quarantine_window), policy.quarantine_crashes)

    def record_crashes(self, owners: Mapping[str, Owner], wall: float) -> bool:
        """Record owners whose agent or application has died since the last call. Return whether there were any.

        A planned stop is not a crash.
        """
        found = []
        was_up, self._up = self._up, {}
        for name, owner in owners.items():
            up = owner.up and owner.state != "dead"
            is_planned = owner.state == "left" or owner.member.draining
            if was_up.get(name, False) and not up and not is_planned and self.map is not None:
                ranges = tuple((slot, slot + 1) for slot in owner.suspects[:SUSPECTS_MAX])
                found.append(OwnerCrash(name, wall, ranges))
            self._up[name] = up
        if found:
            deaths = recent((*self.remembered.deaths, *found), wall, self.policy.quarantine_window)
            self.remembered = replace(self.remembered, deaths=deaths)
        return bool(found)
