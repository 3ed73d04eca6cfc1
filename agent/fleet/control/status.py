"""The `control` field of `/status`."""

from typing import Final, TypedDict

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


STATUS: Final = {"control": ControlStatus | None}
"""The types of the feature's fields in `GET /status`."""
