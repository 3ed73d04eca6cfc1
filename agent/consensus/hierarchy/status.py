"""The JSON that describes the global group."""

from typing import Literal, TypedDict

from agent.consensus.status import GroupProgress
from agent.core.units import Count

RegionRole = Literal["leader", "voter", "learner", "absent"]
RegionState = Literal["off", "client", "founding", "joining", "member", "removed"]


class RegionStatus(TypedDict):
    region: str
    member: Count
    role: RegionRole
    seen: bool
    connected: bool
    match: Count | None


class GlobalStatus(GroupProgress):
    region: str
    role: RegionRole
    state: RegionState
    is_representative: str
    leader_region: str
    lag: Count
    leaderless_s: float
    address: str
    regions: list[RegionStatus]
