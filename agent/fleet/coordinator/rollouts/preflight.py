"""Checks, before a rollout starts, that it could move a request."""

import asyncio
from collections.abc import Iterable
from typing import Final

from agent.fleet.coordinator.fleet import AgentCommandError, Fleet
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.rollouts.model import Rollout
from agent.proxy.routing.shift import CHECK_COMMAND, LOOKING_UP, is_discovered

ASKED_MAX: Final = 8
ANSWER_S: Final = 1.0
LOOKUP_S: Final = 3.0
POLL_S: Final = 0.1


async def obstacles(rollout: Rollout, rollouts: Iterable[Rollout], fleet: Fleet) -> list[str]:
    """Return the reasons for refusing the rollout."""
    service, to = rollout.service, rollout.plan.to
    if service == to:
        return ["to: found the service itself, expected another one"]
    for earlier in rollouts:
        if earlier.plan.to == service and earlier.share:
            return [f"{service} gets its requests through the rollout of {earlier.service}, and they cannot be split again: end that first"]
    if rollout.shard_set:
        return []
    if shard_set := _exclusive_set(service, fleet):
        return [
            f"{service} has the exclusive shard set {shard_set}, and the replicas of {to} cannot own shards: keys would have two owners"
        ]
    reported = {name for record in fleet.agents.values() for name in record.report.services}
    required = [service] if is_discovered(to) else [service, to]  # callers look up a Service only when they need it
    unknown = [f"{name}: no agent reports a service of this name" for name in required if name not in reported]
    if unknown:
        return unknown
    callers = [record for record in fleet.agents.values() if record.state == "alive" and service in record.report.services]
    refusals = await asyncio.gather(*(_refusal(record, service, to, fleet) for record in callers[:ASKED_MAX]))
    return refusals[:1] if all(refusals) else []


def _exclusive_set(service: str, fleet: Fleet) -> str:
    used = ((name, one) for record in fleet.agents.values() if record.state == "alive" for name, one in record.report.shard_sets.items())
    return next((name for name, one in used if service in one.services and one.map is not None and one.map.mode == "exclusive"), "")


async def _refusal(record: AgentRecord, service: str, to: str, fleet: Fleet) -> str:
    """Return why the agent could move no request. Empty if it could, or if it does not tell."""
    deadline = asyncio.get_running_loop().time() + LOOKUP_S
    while True:
        try:
            await fleet.order(record.id, CHECK_COMMAND, {"service": service, "to": to}, ANSWER_S)
            return ""
        except AgentCommandError as error:
            if error.reason != "refused":
                return ""
            if LOOKING_UP not in str(error) or asyncio.get_running_loop().time() > deadline:
                return str(error)
        await asyncio.sleep(POLL_S)
