"""Parses the policies in a Service's annotations. The injector validates them with the same functions. Each raises ValueError."""

from functools import lru_cache
from typing import Any, Final

import msgspec
from msgspec import Struct

from agent.core.units import PLAIN_NAME, with_numbers
from agent.fleet.assignments import assign, entries
from agent.fleet.coordinator.api.body import number_error
from agent.fleet.coordinator.rollouts.core.steps import RolloutPlan, problems
from agent.fleet.coordinator.scaling.policy import ScalingPolicy, contradictions

TEXT_MAX: Final = 4096
CACHED_MAX: Final = 512
"""The coordinator compares every annotation with its stored policy in each evaluation."""


@lru_cache(CACHED_MAX)
def scaling_policy(service: str, text: str) -> ScalingPolicy:
    """`service` is NAME.NAMESPACE. By default, the policy is applied to the Deployment of the same name."""
    name, _, namespace = service.partition(".")
    if PLAIN_NAME.fullmatch(service) is None:
        raise ValueError(f"found the Service {service}, expected at most 64 characters in NAME.NAMESPACE")
    document = _document(text, {"apply": True, "kubernetes": {"namespace": namespace, "name": name}})
    policy = _convert(document, ScalingPolicy)
    # The right to edit a Service must not reach beyond its namespace.
    if policy.webhook:
        raise ValueError("webhook: can only be set through the coordinator's API")
    if policy.kubernetes is not None and policy.kubernetes.namespace != namespace:
        raise ValueError(f"kubernetes.namespace: found {policy.kubernetes.namespace[:80]!r}, expected the Service's own")
    if errors := contradictions(policy):
        raise ValueError("; ".join(f"{path}: {message}" for path, message in errors))
    return policy


@lru_cache(CACHED_MAX)
def rollout_plan(to: str, text: str) -> RolloutPlan:
    document = _document(text, {})
    if "to" in document:
        raise ValueError("to: is given by the annotation pilotfish.io/canary")
    steps = document.get("steps", [])
    if not isinstance(steps, list):
        words = str(steps).replace(",", " ").split()
        document["steps"] = [float(word) if word.replace(".", "", 1).isdecimal() else word for word in words]
    plan = _convert({**document, "to": to}, RolloutPlan)
    if errors := problems(plan):
        raise ValueError("; ".join(errors))
    return plan


def _document(text: str, defaults: dict[str, Any]) -> dict[str, Any]:
    if len(text) > TEXT_MAX:
        raise ValueError(f"found {len(text)} characters, expected at most {TEXT_MAX}")
    for entry in entries(text):
        assign(defaults, entry)
    return defaults


def _convert[T: Struct](document: dict[str, Any], kind: type[T]) -> T:
    try:
        return msgspec.convert(with_numbers(document, kind), kind)
    except (msgspec.ValidationError, RecursionError) as error:
        raise ValueError(number_error(str(error), document) or str(error)) from None
