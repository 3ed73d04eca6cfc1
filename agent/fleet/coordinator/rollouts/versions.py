"""Tells a rollout's two versions apart in the agents' reports."""

from collections.abc import Iterable

from msgspec.structs import replace

from agent.fleet.control.shifts import is_discovered
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.rollouts.model import Rollout
from agent.fleet.coordinator.workloads.traffic import Traffic, traffic_of

APPLICATION = "application"


def shard_set_of(service: str, agents: Iterable[AgentRecord]) -> str:
    """Return the service's shard set, or an empty string. If no caller reports one, it is one of the same name."""
    found = ""
    for record in agents:
        for name, used in record.report.shard_sets.items():
            if service in used.services:
                return name
        if service in record.report.shards:
            found = service
    return found


def with_shard_set(rollout: Rollout, agents: Iterable[AgentRecord]) -> Rollout:
    """Return the rollout as a move of slices, if the pods of both versions can own them."""
    agents = [record for record in agents if record.state != "left"]
    to = rollout.plan.to
    shard_set, other_set = shard_set_of(rollout.service, agents), shard_set_of(to, agents)
    if not shard_set:
        return rollout
    if other_set and other_set != shard_set:
        return replace(rollout, shard_set=shard_set, canary=other_set)
    if is_discovered(to) and (other_set or rollout.is_declared):
        return replace(rollout, shard_set=shard_set, canary=to.rpartition(":")[0])
    return rollout


def old_traffic(record: AgentRecord, rollout: Rollout) -> Traffic | None:
    """Callers measure a split. Owners measure a move of slices, which also applies to callers without an agent."""
    if not rollout.shard_set:
        return traffic_of(record, rollout.service)
    report = record.report.shards.get(rollout.shard_set)
    return traffic_of(record, APPLICATION) if report is not None and not report.canary else None


def new_traffic(record: AgentRecord, rollout: Rollout) -> Traffic | None:
    if not rollout.shard_set:
        return traffic_of(record, rollout.plan.to)
    report = record.report.shards.get(rollout.shard_set)
    is_canary = report.canary == rollout.canary if report is not None else rollout.canary in record.report.shards
    return traffic_of(record, APPLICATION) if is_canary else None
