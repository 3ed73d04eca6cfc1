"""The JSON requests and responses of the `/consensus` routes. The OpenAPI description is derived from these types."""

from typing import Literal, NotRequired, TypedDict

from agent.consensus.hierarchy.status import GlobalStatus
from agent.consensus.status import GroupStatus, ModeApprovals, ModeSetting
from agent.core.units import Count

_Global = TypedDict("_Global", {"global": GlobalStatus | None})


class ConsensusStatus(GroupStatus, _Global):
    pass


class AgentName(TypedDict, total=False):
    agent: str


class RegionName(TypedDict, total=False):
    region: str


class ModeChange(TypedDict):
    mode: ModeSetting
    pinned: NotRequired[bool]


class Accepted(TypedDict):
    status: Literal["accepted"]
    order: str


class MemberChangeAccepted(Accepted):
    agent: str


class RegionChangeAccepted(Accepted):
    region: str


class ModeChangeAccepted(Accepted):
    mode: ModeSetting
    pinned: bool
    approvals: ModeApprovals | None


class SnapshotTaken(TypedDict):
    index: Count
