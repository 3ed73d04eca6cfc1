"""Sequences shard map changes: decide, store (done by the caller), then publish.

While a change is being stored, unresponsive agents that lose shards get no lease. Otherwise one that returned at that moment would
serve reassigned shards.
"""

from typing import Final

from agent.coordinator.fleet import Fleet
from agent.coordinator.shards.owners import owners, sets, told
from agent.coordinator.shards.planner import Change, Owner, ShardPlanner
from agent.coordinator.shards.policy import OperatorOverrides, PlacementHistory, ShardPolicy
from agent.core.placement.document import ShardMap, encode
from agent.core.placement.model import Loads
from agent.core.placement.rates import base_rate, gathered

GUARD: Final = "shards"
VERSIONS_MAX: Final = 64
"""Published maps of a set whose version is known by that of their document."""


class ShardController:
    """Of one leadership."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.planners: dict[str, ShardPlanner] = {}
        self.overrides = OperatorOverrides()
        self._versions: dict[str, dict[int, int]] = {}
        self._loads: dict[str, Loads] = {}

    # -- what there is

    def know(self, name: str, policy: ShardPolicy, known: ShardMap | None, remembered: PlacementHistory) -> ShardPlanner:
        """A set, as the store has it."""
        planner = self.planners[name] = ShardPlanner(name, policy, known, remembered)
        if known is not None:
            self._publish(known)
        return planner

    def begin(self) -> None:
        """All sets that the store has are known and published: agents may have leases."""
        self.fleet.withheld.clear()
        self.fleet.published(GUARD)

    def unknown(self) -> list[str]:
        """Sets that agents name, and nobody has said anything of."""
        return sorted(sets(self.fleet.agents.values()) - self.planners.keys())

    def owners(self, name: str) -> dict[str, Owner]:
        """Who can own shards of the set."""
        versions = self._versions.get(name, {})
        acked = self.fleet.acked(topic(name))
        knows = {agent: versions.get(version, 0) for agent, version in acked.items()}
        return owners(self.fleet.agents, self.planners[name].map, name, knows)

    def has_place(self, agent: str) -> bool:
        """Whether some set's map names it, as it may for an owner that the fleet has forgotten."""
        return any(place.id == agent for planner in self.planners.values() if planner.map is not None for place in planner.map.places)

    def loads(self, name: str, anew: bool) -> Loads:
        """What the set's owners are asked for; as it was last read, unless `anew`."""
        if not anew and name in self._loads:
            return self._loads[name]
        there = [record for record in self.fleet.agents.values() if record.state in ("alive", "suspect")]
        reports = [report for record in there if (report := told(record, name)) is not None]
        base = base_rate(self.planners[name].policy.tolerance) * len(reports)
        found = self._loads[name] = Loads(gathered(reports), base)
        return found

    def rate(self, name: str, agent: str) -> float:
        """Requests a second that come to one owner."""
        record = self.fleet.agents.get(agent)
        report = told(record, name) if record is not None else None
        return sum(gathered([report]).values()) if report is not None else 0.0

    # -- a change

    def decide(self, name: str, wall: float, spread: bool, anew: bool = False) -> Change | None:
        """The set's next map, where it needs one (`ShardPlanner.next`). To be stored, and then `publish`ed. anew: read the load again,
        as is done in any case to even it out."""
        loads = self.loads(name, spread or anew)
        return self.begun(self.planners[name].next(self.owners(name), self.overrides, loads, wall, self.fleet.sure(), spread))

    def begun(self, change: Change | None) -> Change | None:
        """Somebody is about to store the change."""
        if change is not None:
            self.fleet.withheld.update(change.taken)
        return change

    def publish(self, change: Change) -> None:
        """It is stored: agents may know."""
        self.planners[change.map.name].map = change.map
        self._publish(change.map)
        self.fleet.withheld.difference_update(change.taken)

    def _publish(self, made: ShardMap) -> None:
        versions = self._versions.setdefault(made.name, {})
        versions[self.fleet.publish(topic(made.name), encode(made))] = made.version
        while len(versions) > VERSIONS_MAX:
            del versions[next(iter(versions))]


def topic(name: str) -> str:
    """Where agents follow the set's map."""
    return f"shards/{name}"
