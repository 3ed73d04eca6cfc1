"""The `control` field of `/status`."""

from typing import TypedDict

from agent.core.units import Count


class ControlStatus(TypedDict):
    connected: bool
    coordinator: str
    lease_s: float
    reports: Count
    losses: Count
    last_error: str
    documents: Count
    from_disk: Count
