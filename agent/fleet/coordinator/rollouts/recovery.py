"""Rebuilds rollouts from the splits that agents still apply, after a restart has emptied the memory store."""

from collections.abc import Container, Iterable
from contextlib import suppress

import msgspec
from msgspec.structs import replace

from agent.fleet.control.shifts import Shift
from agent.fleet.coordinator.part import Context
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.rollouts.core.steps import RolloutPlan
from agent.fleet.coordinator.rollouts.model import Rollout, RolloutEvent
from agent.fleet.coordinator.store import lenient

REASON = "the coordinator has lost its state, and agents still have this split"


def is_volatile(context: Context) -> bool:
    return context.config.store.kind == "memory"


def shift_of(rollout: Rollout, context: Context) -> Shift:
    """Return the agents' document. If the store is volatile, it carries the rollout itself."""
    shift = Shift(rollout.plan.to, rollout.share, rollout.plan.sticky)
    if not is_volatile(context):
        return shift
    return replace(shift, at=rollout.history[-1].at, rollout=msgspec.json.encode(replace(rollout, history=())).decode())


def forgotten_shifts(context: Context, known: Container[str]) -> dict[str, Shift]:
    """Return the latest shift that agents have of each service that is not `known`."""
    return _latest(context.fleet.agents.values(), known) if is_volatile(context) else {}


def _latest(agents: Iterable[AgentRecord], known: Container[str]) -> dict[str, Shift]:
    found: dict[str, Shift] = {}
    for record in agents:
        for service, shift in record.report.shifts.items():
            if service not in known and 0.0 <= shift.share <= 1.0 and (service not in found or shift.at > found[service].at):
                found[service] = shift
    return found


def recovered(service: str, shift: Shift, wall: float) -> Rollout:
    """Return the rollout that the shift carries. Without one, it is paused, since its plan is unknown."""
    history = (RolloutEvent(wall, shift.share, "recovered", REASON),)
    with suppress(msgspec.MsgspecError):
        return replace(lenient.read(shift.rollout.encode(), Rollout), service=service, history=history)
    plan = RolloutPlan(to=shift.to, sticky=shift.sticky)
    return Rollout(service=service, plan=plan, phase="paused", step=plan.step_at(shift.share), history=history)
