"""The `tiers` field of `/status`."""

from typing import Final, Literal, TypedDict

from agent.core.statuses import BreakerState
from agent.core.units import Count


class NodeStatus(TypedDict):
    address: str
    reads: BreakerState
    writes: BreakerState
    reason: str
    connections: Count


class TierStatus(TypedDict):
    name: str
    mode: Literal["standalone", "sentinel", "cluster"]
    available: bool
    writable: bool
    in_flight: Count
    problem: str
    denied_commands: list[str]
    nodes: list[NodeStatus]


STATUS: Final = {"tiers": list[TierStatus]}
"""The types of the feature's fields in `GET /status`."""
