"""Sequences shard map changes: decide, store (done by the caller), then publish.

While a change is being stored, unresponsive agents that lose shards get no lease. Otherwise one that returned at that moment would
serve reassigned shards.
"""

from typing import Final

from agent.coordinator.fleet import Fleet
from agent.coordinator.shards.owners import owners, sets
from agent.coordinator.shards.planner import Change, Owner, ShardPlanner
from agent.coordinator.shards.policy import OperatorOverrides, PlacementHistory, ShardPolicy
from agent.coordinator.workloads.pods import PodDirectory
from agent.core.placement.document import ShardMap, encode
from agent.core.placement.model import Loads
from agent.core.placement.rates import base_rate, gathered

GUARD: Final = "shards"
VERSIONS_MAX: Final = 64
"""Number of recent maps per set for which the document version can be translated to the map version."""


class ShardController:
    """The state of all shard sets during one leadership term."""

    def __init__(self, fleet: Fleet, pods: PodDirectory | None = None) -> None:
        self.fleet = fleet
        self._pods = pods
        self.planners: dict[str, ShardPlanner] = {}
        self.overrides = OperatorOverrides()
        self._versions: dict[str, dict[int, int]] = {}
        self._loads: dict[str, Loads] = {}
        self._no_load = Loads()
        """Shared by the sets without live owners, since it holds a number for every slot."""

    # -- state

    def know(self, name: str, policy: ShardPolicy, known: ShardMap | None, history: PlacementHistory) -> ShardPlanner:
        """Register a set loaded from the store."""
        planner = self.planners[name] = ShardPlanner(name, policy, known, history)
        if known is not None:
            self._publish(known)
        return planner

    def forget(self, name: str) -> None:
        """Drop a set that has been deleted from the store."""
        for by_set in (self.planners, self._versions, self._loads):
            by_set.pop(name, None)
        self.fleet.topics.withdraw(topic(name))

    def begin(self) -> None:
        """Allow leases, now that all stored sets are loaded and published."""
        self.fleet.withheld.clear()
        self.fleet.published(GUARD)

    def unknown(self) -> list[str]:
        """Return the sets that agents report and that are not registered yet."""
        return sorted(sets(self.fleet.agents.values()) - self.planners.keys())

    def owners(self, name: str) -> dict[str, Owner]:
        """Return the agents that can own shards of the set."""
        versions = self._versions.get(name, {})
        acked = self.fleet.acked(topic(name))
        applied_versions = {agent: versions.get(version, 0) for agent, version in acked.items()}
        return owners(self.fleet.agents, self.planners[name].map, name, applied_versions, self._pods)

    def has_place(self, agent: str) -> bool:
        """Whether any map names the agent, which is possible even after the fleet has forgotten it."""
        return any(place.id == agent for planner in self.planners.values() if planner.map is not None for place in planner.map.places)

    def loads(self, name: str, refresh: bool) -> Loads:
        """Return the load that the set's owners report. Cached unless `refresh` is true."""
        if not refresh and name in self._loads:
            return self._loads[name]
        live = [record for record in self.fleet.agents.values() if record.state in ("alive", "suspect")]
        reports = [report for record in live if (report := record.report.shards.get(name)) is not None]
        base = base_rate(self.planners[name].policy.tolerance) * len(reports)
        found = self._loads[name] = Loads(gathered(reports), base) if reports else self._no_load
        return found

    def rate(self, name: str, agent: str) -> float:
        """Return one owner's requests per second."""
        record = self.fleet.agents.get(agent)
        report = record.report.shards.get(name) if record is not None else None
        return sum(gathered([report]).values()) if report is not None else 0.0

    # -- changes

    def decide(self, name: str, wall: float, spread: bool, refresh: bool = False) -> Change | None:
        """Return the set's next map if it needs one (`ShardPlanner.next`).

        The caller must store it, then call `publish`. `refresh` rereads the load, as rebalancing (`spread`) always does.
        """
        loads = self.loads(name, spread or refresh)
        return self.begun(self.planners[name].next(self.owners(name), self.overrides, loads, wall, self.fleet.old_leases_expired(), spread))

    def begun(self, change: Change | None) -> Change | None:
        """Withhold the affected leases before the change is stored."""
        if change is not None:
            self.fleet.withheld.update(change.taken)
        return change

    def publish(self, change: Change) -> None:
        """Publish a stored change and release the withheld leases."""
        self.planners[change.map.name].map = change.map
        self._publish(change.map)
        self.fleet.withheld.difference_update(change.taken)

    def _publish(self, shard_map: ShardMap) -> None:
        versions = self._versions.setdefault(shard_map.name, {})
        versions[self.fleet.publish(topic(shard_map.name), encode(shard_map))] = shard_map.version
        while len(versions) > VERSIONS_MAX:
            del versions[next(iter(versions))]


def topic(name: str) -> str:
    """Return the topic that carries the set's map."""
    return f"shards/{name}"
