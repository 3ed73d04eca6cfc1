"""The coordinator's record of one agent."""

from typing import Any, Literal

from msgspec import Struct

AgentState = Literal["alive", "suspect", "dead", "left"]
Happening = Literal["joined", "suspect", "dead", "back", "left", "draining", "reported"]


class AgentRecord(Struct):
    """As it last reported. `started_at`: Unix time; `heard_at`: monotonic. `addresses`: by what is there (admin, egress, ingress, peers).
    `sections`: its reports by name, each the latest whole, as `agent.core.control.sections` has it, and changed in place; in `misread`,
    what was wrong with others. `instance`: of this life of its process; `restarts`: lives that it had before, since it is known."""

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
