"""Finds the eligible owners of a shard set in the `shards` section of agent reports."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

import msgspec

from agent.coordinator.record import AgentRecord
from agent.coordinator.shards.planner import Owner
from agent.core.control.sections import ShardReport
from agent.core.placement.document import ShardMap
from agent.core.placement.handover import HeldSlots
from agent.core.placement.model import Member

SECTION: Final = "shards"


def told(record: AgentRecord, name: str) -> dict[str, Any] | None:
    """What the agent reports of the set; None where it owns none of it."""
    found: dict[str, Any] | None = record.sections.get(SECTION, {}).get(name)
    return found


def sets(agents: Iterable[AgentRecord]) -> set[str]:
    """Sets that some agent can own shards of."""
    return {name for record in agents for name in record.sections.get(SECTION, ())}


def owners(agents: Mapping[str, AgentRecord], known: ShardMap | None, name: str, knows: Mapping[str, int]) -> dict[str, Owner]:
    """By agent. known: the set's map; an owner in it that has not reported yet, as it has just started anew or found this leader, counts
    with what the map says of it. knows: agent to the version of the map that it has applied."""
    places = {place.id: place for place in known.places} if known is not None else {}
    found = {}
    for agent, record in agents.items():
        report = told(record, name)
        place = places.get(agent)
        if report is not None:
            said = msgspec.convert(report, ShardReport)
            member = Member(agent, record.zone, said.address, said.weight, record.draining)
            found[agent] = Owner(member, record.state, said.up, HeldSlots(said.version, said.busy), knows.get(agent, 0))
        elif place is not None and place.address and not record.sections:
            found[agent] = Owner(Member(agent, place.zone, place.address), record.state, True, HeldSlots(), knows.get(agent, 0))
    return found
