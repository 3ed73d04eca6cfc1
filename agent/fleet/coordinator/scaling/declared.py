"""Decides which stored scaling policies must change to match the annotation `pilotfish.io/scaling`."""

from collections.abc import Container, Iterable, Mapping
from contextlib import suppress
from typing import Final

from agent.fleet.coordinator.annotations import scaling_policy
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.scaling.policy import SHORT_KINDS, ScalingPolicy
from agent.fleet.coordinator.workloads.declarations import latest_declarations

DECLARED: Final = "scaling/declared/"
"""Marks a policy as an annotation's. The value is the policy that a command had set before, or empty."""
ACTOR: Final = "annotation"
SOURCE: Final = "the annotation pilotfish.io/scaling on {}"


def declared_policies(agents: Iterable[AgentRecord]) -> dict[str, ScalingPolicy | None]:
    """By NAME.NAMESPACE, for the Services whose annotation is known and valid. None if a Service has none."""
    found: dict[str, ScalingPolicy | None] = {}
    for service, declaration in latest_declarations(agents).items():
        if declaration.scaling is not None:
            with suppress(ValueError):  # from a newer injector
                found[service] = scaling_policy(service, declaration.scaling) if declaration.scaling else None
    return found


def overriding(name: str, policies: Mapping[str, ScalingPolicy], declared: Container[str]) -> str:
    """Return the declared policy that scales the same resource as the policy `name`, or an empty string. Of several, the first wins."""
    resource = _resource(policies[name])
    first = min((other for other, policy in policies.items() if other in declared and _resource(policy) == resource), default=name)
    return first if resource is not None and first != name else ""


def _resource(policy: ScalingPolicy) -> tuple[str, str, str] | None:
    scaled = policy.kubernetes
    if scaled is None:
        return None
    kind = f"{scaled.kind}.{SHORT_KINDS[scaled.kind]}" if scaled.kind in SHORT_KINDS else scaled.kind
    return scaled.namespace, kind, scaled.name
