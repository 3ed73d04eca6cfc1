"""The JSON that describes a consensus group and its mode."""

from typing import Annotated, Final, Literal, TypedDict

from agent.cluster.gossip.facts import MEMBER_ROLES
from agent.consensus.modes.core.epoch import NAMES
from agent.core.schema import choice
from agent.core.statuses import PeerLinkStatus
from agent.core.units import Count

MODE_SETTINGS: Final = (*NAMES, "auto")
Role = Annotated[str, choice(MEMBER_ROLES)]
PendingRole = Literal["", "voter", "none"]
LocalState = Literal["off", "client", "founding", "joining", "member"]
Mode = Annotated[str, choice(NAMES)]
OptionalMode = Annotated[str, choice(("", *NAMES))]
ModeSetting = Annotated[str, choice(MODE_SETTINGS)]


class MemberStatus(TypedDict):
    name: str
    id: Count
    role: Role
    pending_role: PendingRole
    zone: str
    region: str
    priority: Count
    alive: bool
    address: str
    durable: bool
    match: Count | None


class ImpairedMemberStatus(TypedDict):
    """`problem` is down, read_only or behind. `lasting` means for longer than a restart takes."""

    name: str
    problem: str
    lasting: bool
    voter: bool


class GroupHealthStatus(TypedDict):
    """The leader's assessment. The group keeps committing if `can_lose` more voters fail. `nearly_full` names limits of the store."""

    voters: Count
    can_lose: Count
    impaired: list[ImpairedMemberStatus]
    nearly_full: list[str]


class GroupProgress(TypedDict):
    """The fields that a region's group and the global group share."""

    group: str
    group_id: str
    member: Count
    ready: bool
    reason: str
    leader: Count
    term: Count
    commit: Count
    applied: Count
    machine_time_ms: Count
    revision: Count
    staleness_s: float | None
    in_flight: Count
    peers: dict[str, PeerLinkStatus]


class GroupStatus(GroupProgress):
    name: str
    state: LocalState
    role: Role
    leader_name: str
    mode: str
    epoch: Count
    durable: bool
    writable: bool
    log_bytes: Count
    snapshot_index: Count
    snapshot_bytes: Count
    last_change: str
    groups_seen: Count
    health: GroupHealthStatus | None
    members: list[MemberStatus]


class ModeApprovals(TypedDict):
    mode: Mode
    pinned: bool
    voters: Count
    needed: Count


class ModeAdvice(TypedDict):
    mode: Mode
    election_ms: Count
    gain: float
    due: bool


class ModeMetrics(TypedDict):
    voters: Count
    commands_s: float
    conflicts: float
    rtt_s: float
    loss: float
    wrong: Count


class SelectorStatus(TypedDict):
    advice: ModeAdvice | None
    recommendation: OptionalMode
    reason: str
    windows: Count
    metrics: ModeMetrics


class ModeStatus(TypedDict):
    mode: OptionalMode
    epoch: Count
    since_index: Count
    since_s: Count
    reason: str
    pinned: bool
    configured: ModeSetting
    switching: bool
    blank: bool
    refused: str
    keys: dict[str, bool]
    approvals: ModeApprovals | None
    suspicions: dict[str, Count]
    election_ms: Count
    rules: SelectorStatus | None
