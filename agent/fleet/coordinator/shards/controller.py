"""Sequences shard map changes: decide, store (done by the caller), then publish.

While a change is being stored, unresponsive agents that lose shards get no lease. Otherwise one that returned at that moment would
serve reassigned shards.
"""

from typing import Final

from msgspec.structs import replace

from agent.core.placement.model import Loads
from agent.core.placement.slots import SLOTS
from agent.fleet.coordinator.canaries import Canary
from agent.fleet.coordinator.fleet import Fleet
from agent.fleet.coordinator.shards.modes import DeclaredMode, declared_mode
from agent.fleet.coordinator.shards.owners import owners, report_of, sets
from agent.fleet.coordinator.shards.planner import Change, Owner, ShardPlanner
from agent.fleet.coordinator.shards.policy import OperatorOverrides, PlacementHistory, ShardPolicy
from agent.fleet.coordinator.workloads.pods import PodDirectory
from agent.fleet.placement.document import Row, ShardMap, encode
from agent.fleet.placement.rates import base_rate, gathered

GUARD: Final = "shards"
VERSIONS_MAX: Final = 64
"""Number of recent maps per set for which the document version can be translated to the map version."""
REROUTE_S: Final = 2.0
"""Time for callers to reroute their waiting requests by a map that they have applied. A caller that is later fails them instead."""


class ShardController:
    """The state of all shard sets during one leadership term."""

    def __init__(self, fleet: Fleet, pods: PodDirectory | None = None) -> None:
        self.fleet = fleet
        self._pods = pods
        self.planners: dict[str, ShardPlanner] = {}
        self.overrides = OperatorOverrides()
        self.canaries: dict[str, Canary | None] = {}
        """By the service of each rollout. None if that moves no slices."""
        self._versions: dict[str, dict[int, int]] = {}
        self._loads: dict[str, Loads] = {}
        self._rerouting_since: dict[str, float] = {}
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
        for by_set in (self.planners, self._versions, self._loads, self._rerouting_since):
            by_set.pop(name, None)
        self.fleet.topics.withdraw(topic(name))

    def begin(self) -> None:
        """Allow leases, now that all stored sets are loaded and published."""
        for planner in self.planners.values():
            if planner.map is not None and planner.map.joined:
                self._publish(planner.map)  # over the other set's own map
        self.fleet.withheld.clear()
        self.fleet.published(GUARD)

    def unknown(self) -> list[str]:
        """Return the sets that agents report and that are not registered yet."""
        return sorted(sets(self.fleet.agents.values()) - self.planners.keys())

    def owners(self, name: str) -> dict[str, Owner]:
        """Return the agents that can own shards of the set."""
        versions = self._versions.get(name, {})
        acked = self.fleet.acked(topic(name)) | self.fleet.acked(topic(self._joined(name)))
        applied_versions = {agent: versions.get(version, 0) for agent, version in acked.items()}
        planner = self.planners[name]
        canary = planner.canary.name if planner.canary is not None else ""
        return owners(self.fleet.agents, planner.map, name, applied_versions, self._pods, canary)

    def _joined(self, name: str) -> str:
        known = self.planners[name].map
        return known.joined if known is not None else ""

    def host_of(self, name: str) -> str:
        """Return the set that this one has joined as a canary, or is about to. Empty if it has a map of its own."""
        return next((other for other, planner in self.planners.items() if name in (planner.joining, self._joined(other))), "")

    def assign_canaries(self) -> None:
        """Give each set's planner the canary of its rollout."""
        canaries = sorted(filter(None, self.canaries.values()), key=lambda canary: (canary.is_in_use, canary.share))
        by_set = {canary.shard_set: canary for canary in canaries}
        for name, planner in self.planners.items():
            canary = planner.canary = by_set.get(name)
            planner.joining = canary.name if canary is not None and canary.is_in_use and canary.name in self.planners else ""

    def canary_obstacle(self, canary: Canary) -> str:
        """Return why the canary cannot get slices, or an empty string."""
        planner = self.planners.get(canary.shard_set)
        owners = self.owners(canary.shard_set).values() if planner is not None else ()
        ready = (owner for owner in owners if owner.canary == canary.name and owner.is_live and owner.up and not owner.member.draining)
        if planner is not None and any(map(planner.admits, ready)):
            return ""
        return f"no replica of {canary.name} is ready to own shards of {canary.shard_set}"

    def declared_mode(self, name: str) -> DeclaredMode | None:
        """Return the mode that the set's live owners declare."""
        planner = self.planners[name]
        admitted = (agent for agent, owner in self.owners(name).items() if owner.is_live and planner.admits(owner))
        return declared_mode((self.fleet.agents[agent] for agent in admitted), name)

    def has_place(self, agent: str) -> bool:
        """Whether any map names the agent, which is possible even after the fleet has forgotten it."""
        return any(place.id == agent for planner in self.planners.values() if planner.map is not None for place in planner.map.places)

    def loads(self, name: str, refresh: bool) -> Loads:
        """Return the load that the set's owners report. Cached unless `refresh` is true."""
        if not refresh and name in self._loads:
            return self._loads[name]
        live = [record for record in self.fleet.agents.values() if record.state in ("alive", "suspect")]
        reports = [report for record in live if (report := report_of(record, name, self._joined(name))) is not None]
        base = base_rate(self.planners[name].policy.tolerance) * len(reports)
        found = self._loads[name] = Loads(gathered(reports), base) if reports else self._no_load
        return found

    def rate(self, name: str, agent: str) -> float:
        """Return one owner's requests per second."""
        record = self.fleet.agents.get(agent)
        report = report_of(record, name, self._joined(name)) if record is not None else None
        return sum(gathered([report]).values()) if report is not None else 0.0

    # -- changes

    def decide(self, name: str, wall: float, spread: bool, refresh: bool = False) -> Change | None:
        """Return the set's next map if it needs one (`ShardPlanner.next`).

        The caller must store it, then call `publish`. `refresh` rereads the load, as rebalancing (`spread`) always does.
        """
        loads = self.loads(name, spread or refresh)
        self.planners[name].awaits_callers = self._awaits_callers(name, wall)
        return self.begun(self.planners[name].next(self.owners(name), self.overrides, loads, wall, self.fleet.old_leases_expired(), spread))

    def _awaits_callers(self, name: str, wall: float) -> bool:
        """Whether a caller of the joined set may still hold a request that it has not rerouted by a map without the canary."""
        known = self.planners[name].map
        if known is None or not known.joined or known.canary:
            self._rerouting_since.pop(name, None)
            return False
        if name not in self._rerouting_since and self.fleet.topics.is_delivered(topic(known.joined)):
            self._rerouting_since[name] = wall
        return abs(wall - self._rerouting_since.get(name, wall)) < REROUTE_S

    def begun(self, change: Change | None) -> Change | None:
        """Withhold the affected leases before the change is stored."""
        if change is not None:
            self.fleet.withheld.update(change.taken)
        return change

    def emptied_maps(self, change: Change) -> list[ShardMap]:
        """Return an empty map for each set that joins or leaves with this change, to be stored with it. A set starts again from that."""
        names = {self._joined(change.map.name)} ^ {change.map.joined}
        found = []
        for planner in (self.planners[name] for name in names if name in self.planners):
            known = planner.map or ShardMap(planner.name, planner.policy.mode, 0)
            version = max(known.version + 1, change.map.version)
            found.append(replace(known, version=version, places=(), rows=(Row(SLOTS),)))
        return found

    def publish(self, change: Change) -> None:
        """Publish a stored change and release the withheld leases."""
        for emptied in self.emptied_maps(change):
            self.planners[emptied.name].map = emptied
            self._publish(emptied)
        self.planners[change.map.name].map = change.map
        self._publish(change.map)
        self.fleet.withheld.difference_update(change.taken)

    def _publish(self, shard_map: ShardMap) -> None:
        versions = self._versions.setdefault(shard_map.name, {})
        document = encode(shard_map)
        for name in filter(None, (shard_map.name, shard_map.joined)):
            versions[self.fleet.publish(topic(name), document)] = shard_map.version
        while len(versions) > VERSIONS_MAX:
            del versions[next(iter(versions))]


def topic(name: str) -> str:
    """Return the topic that carries the set's map."""
    return f"shards/{name}"
