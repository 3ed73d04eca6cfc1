"""The coordinator's record of one agent."""

from collections.abc import Iterable
from typing import Literal

from msgspec import Struct, field

from agent.fleet.coordinator.report import AgentReport

AgentState = Literal["alive", "suspect", "dead", "left"]
Happening = Literal["joined", "suspect", "dead", "back", "left", "draining", "reported"]


class AgentRecord(Struct):
    """An agent's last reported state.

    `started_at` is Unix time and `heard_at` is monotonic. `addresses` is keyed by listener (admin, egress, ingress, peers). `instance`
    identifies the process, and `restarts` counts its known predecessors.
    """

    id: str
    region: str = ""
    zone: str = ""
    version: str = ""
    started_at: float = 0.0
    addresses: dict[str, str] = {}
    state: AgentState = "alive"
    draining: bool = False
    heard_at: float = 0.0
    report: AgentReport = field(default_factory=AgentReport)
    instance: int = 0
    restarts: int = 0


def live_reports(agents: Iterable[AgentRecord]) -> dict[str, AgentReport]:
    """Return the reports of the agents that are alive, by their IDs."""
    return {record.id: record.report for record in agents if record.state == "alive"}
