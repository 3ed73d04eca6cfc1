"""Starts, changes and ends rollouts as the annotation `pilotfish.io/canary` comes and goes."""

from contextlib import suppress
from typing import Final

from msgspec.structs import replace

from agent.fleet.coordinator.annotations import rollout_plan
from agent.fleet.coordinator.rollouts.core.steps import RolloutPlan
from agent.fleet.coordinator.rollouts.model import Rollout
from agent.fleet.coordinator.rollouts.runner import RolloutsPart
from agent.fleet.coordinator.workloads.declarations import latest_declarations
from agent.runtime.api.errors import ApiError

ACTOR: Final = "annotation"
SOURCE: Final = "the annotation pilotfish.io/canary on {}"


class DeclaredRollouts:
    """An annotation starts one rollout. After a rollback or an end, only a new annotation or a command starts another."""

    def __init__(self, part: RolloutsPart) -> None:
        self._part = part

    def plans(self) -> dict[str, tuple[str, RolloutPlan | None]]:
        """Map each Service whose annotations are known and valid to the name that callers use, and its plan if it has a canary."""
        found: dict[str, tuple[str, RolloutPlan | None]] = {}
        for service, declared in latest_declarations(self._part.context.fleet.agents.values()).items():
            called_as = f"{service}:{declared.port}"
            if declared.canary == "":
                found[service] = called_as, None
            elif declared.canary is not None:
                with suppress(ValueError):  # from a newer injector
                    found[service] = called_as, rollout_plan(declared.canary, declared.canary_policy)
        return found

    def plan_of(self, called_as: str) -> RolloutPlan | None:
        name, plan = self.plans().get(called_as.partition(":")[0], ("", None))
        return plan if name == called_as else None

    async def follow(self) -> None:
        """Requires the part's `decision_lock`."""
        plans = self.plans()
        for rollout in list(self._part.rollouts.values()):
            service = rollout.service.partition(":")[0]
            if service in plans:
                name, plan = plans[service]
                await self._retire_if_outdated(rollout, plan if name == rollout.service else None)
        for name, plan in plans.values():
            if plan is not None:
                with suppress(ApiError):  # at the limit of rollouts
                    await self._apply(name, plan)

    async def _retire_if_outdated(self, rollout: Rollout, plan: RolloutPlan | None) -> None:
        is_replaced = plan is not None and plan.to != rollout.plan.to and (rollout.is_declared or rollout.is_in_use)
        if is_replaced or (plan is None and rollout.is_declared):
            reason = f"the annotation names {plan.to}" if plan is not None else "the annotation has been removed"
            retired = replace(rollout, is_declared=False)
            await self._part.change(retired, "back" if rollout.is_active else rollout.phase, 0.0, "ended", reason, ACTOR)

    async def _apply(self, name: str, plan: RolloutPlan) -> None:
        rollout = self._part.rollouts.get(name)
        if rollout is None or not (rollout.is_declared or rollout.is_in_use):
            await self._part.start(name, plan, ACTOR, is_declared=True)
        elif not rollout.is_declared or (rollout.is_active and rollout.plan != plan):
            changed = replace(rollout, plan=plan, step=plan.step_at(rollout.share), is_declared=True)
            await self._part.change(changed, rollout.phase, rollout.share, "changed", "it follows the annotations", ACTOR)
