"""The coordinator's record of one agent."""

from typing import Any, Literal

from msgspec import Struct

AgentState = Literal["alive", "suspect", "dead", "left"]
Happening = Literal["joined", "suspect", "dead", "back", "left", "draining", "reported"]


class AgentRecord(Struct):
    """An agent's last reported state.

    `started_at` is Unix time and `heard_at` is monotonic. `addresses` is keyed by listener (admin, egress, ingress, peers). `sections`
    holds the latest full report sections (`agent.core.control.sections`) and is updated in place; its `misread` entry has the errors of
    malformed sections. `instance` identifies the process, and `restarts` counts its known predecessors.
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
    sections: dict[str, Any] = {}
    instance: int = 0
    restarts: int = 0
