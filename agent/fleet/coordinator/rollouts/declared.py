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


def declared_plans(agents: Iterable[AgentRecord]) -> dict[str, dict[str, RolloutPlan]]:
    """For each Service whose annotations are known and valid, its plans by the name that callers use for each port, the main one first."""
    found: dict[str, dict[str, RolloutPlan]] = {}
    for service, declared in latest_declarations(agents).items():
        if declared.canary == "":
            found[service] = {}
        elif declared.canary is not None:
            host = declared.canary.rpartition(":")[0]
            versions = {declared.port: declared.canary, **{port: f"{host}:{to}" for port, to in declared.other_ports.items()}}
            with suppress(ValueError):  # from a newer injector
                found[service] = {f"{service}:{port}": rollout_plan(to, declared.canary_policy) for port, to in versions.items()}
    return found


def declared_plan(agents: Iterable[AgentRecord], called_as: str) -> RolloutPlan | None:
    return declared_plans(agents).get(service_of(called_as), {}).get(called_as)


def service_of(called_as: str) -> str:
    return called_as.partition(":")[0]
