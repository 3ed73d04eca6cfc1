"""Services' annotations, as their pods' agents report them."""

from collections.abc import Iterable

from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.discovery.messages import Declaration


def latest_declarations(agents: Iterable[AgentRecord]) -> dict[str, Declaration]:
    """By NAME.NAMESPACE. A Service without a live pod is absent, and whatever it declared last stays in force."""
    found: dict[str, Declaration] = {}
    for record in agents:
        if record.state != "alive":
            continue
        for service, declaration in record.report.declarations.items():
            is_own = service.partition(".")[2] == record.report.replica.namespace
            if is_own and (service not in found or _recency(declaration) > _recency(found[service])):
                found[service] = declaration
    return found


def _recency(declaration: Declaration) -> tuple[int, int]:
    """An agent of 0.9 relays the same revision without its further ports."""
    return declaration.revision, len(declaration.other_ports)
