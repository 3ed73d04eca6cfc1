"""Finds the eligible owners of a shard set in the `shards` section of agent reports."""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from agent.core.placement.model import Member
from agent.fleet.control.core.sections import ShardReport
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.shards.planner import Owner
from agent.fleet.coordinator.workloads.pods import PodDirectory
from agent.fleet.coordinator.workloads.replica import replica_of
from agent.fleet.placement.document import ShardMap
from agent.fleet.placement.handover import HeldSlots


def sets(agents: Iterable[AgentRecord]) -> set[str]:
    """Sets that some agent can own shards of."""
    return {name for record in agents for name in record.report.shards}


def report_of(record: AgentRecord, name: str, joined: str) -> ShardReport | None:
    """Return the agent's report as an owner of the set. The owners of the set `joined` count as its canary."""
    reports = record.report.shards
    if name not in reports and joined in reports:
        return replace(reports[joined], canary=joined)
    return reports.get(name)


def owners(
    agents: Mapping[str, AgentRecord],
    known: ShardMap | None,
    name: str,
    knows: Mapping[str, int],
    pods: PodDirectory | None = None,
    canary: str = "",
) -> dict[str, Owner]:
    """Return the owners by agent ID.

    An owner in the map `known` that has not reported yet, after a restart or leader change, is taken from the map. `knows` gives the map
    version that each agent has applied. `canary` names the new version of the set's latest rollout.
    """
    places = {place.id: place for place in known.places} if known is not None else {}
    joined = known.joined if known is not None else ""
    found = {}
    for agent, record in agents.items():
        report = report_of(record, name, joined)
        place = places.get(agent)
        if report is not None:
            replica = replica_of(record, pods)
            suspects = report.suspects
            if record.state == "dead" and agent in places:
                suspects = _reset_slots(agents.values(), name if name in record.report.shards else joined, report.address)
            found[agent] = Owner(
                member=Member(agent, record.zone, report.address, report.weight, draining=replica.is_leaving),
                state=record.state,
                up=report.up and replica.application_is_ready,
                held=HeldSlots(report.version, tuple(sorted(report.busy))),
                knows=knows.get(agent, 0),
                namespace=replica.namespace,
                started_at=record.started_at,
                has_shards=report.owns,
                suspects=suspects,
                canary=report.canary,
                keys=report.keys,
                relay_key=report.relay_key,
            )
        elif place is not None and place.address and not record.report.has_arrived:
            member = Member(agent, place.zone, place.address, draining=record.draining)
            is_canary = known is not None and place.address in known.canary
            found[agent] = Owner(member, record.state, knows=knows.get(agent, 0), canary=(joined or canary) if is_canary else "")
    return found


def _reset_slots(callers: Iterable[AgentRecord], name: str, address: str) -> tuple[int, ...]:
    """Return the slots of the requests that an owner's agent cut off when it died. Only its callers can tell."""
    slots = (slot for record in callers for slot in record.report.shard_resets.get(name, {}).get(address, ()))
    return tuple(dict.fromkeys(slots))
