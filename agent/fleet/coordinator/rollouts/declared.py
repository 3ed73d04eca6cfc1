"""Reads the rollout plans that Services declare with the annotation `pilotfish.io/canary`."""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

from agent.fleet.coordinator.annotations import rollout_plan
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.rollouts.core.steps import RolloutPlan
from agent.fleet.coordinator.workloads.declarations import latest_declarations

ACTOR: Final = "annotation"
SOURCE: Final = "the annotation pilotfish.io/canary on {}"


def declared_plans(agents: Iterable[AgentRecord]) -> dict[str, tuple[str, RolloutPlan | None]]:
    """Map each Service whose annotations are known and valid to the name that callers use, and its plan if it has a canary."""
    found: dict[str, tuple[str, RolloutPlan | None]] = {}
    for service, declared in latest_declarations(agents).items():
        called_as = f"{service}:{declared.port}"
        if declared.canary == "":
            found[service] = called_as, None
        elif declared.canary is not None:
            with suppress(ValueError):  # from a newer injector
                found[service] = called_as, rollout_plan(declared.canary, declared.canary_policy)
    return found


def declared_plan(agents: Iterable[AgentRecord], called_as: str) -> RolloutPlan | None:
    name, plan = declared_plans(agents).get(called_as.partition(":")[0], ("", None))
    return plan if name == called_as else None
