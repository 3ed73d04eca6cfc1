"""The group membership that agents advertise by gossip, and lookups over it."""

from typing import Final, Protocol

from msgspec import Struct

from agent.cluster.gossip.facts import LEADER, LEARNER, VOTER, MemberInfo

MEMBER_ROLES: Final = (LEARNER, VOTER, LEADER)


class ObservedMember(Struct, frozen=True):
    """An agent that advertises group membership. `alive` comes from SWIM, and `failed_s` is how long it has been down."""

    name: str
    info: MemberInfo
    alive: bool
    failed_s: float = 0.0
    zone: str = ""
    region: str = ""
    is_coordinator: bool = False


class MemberDirectory(Protocol):
    """Publishes and reads membership advertisements. Implemented by `agent.consensus.gossip_directory`."""

    def advertise(self, group: str, info: MemberInfo) -> None:
        """Publish this agent's advertisement."""

    def seen(self, group: str) -> dict[str, ObservedMember]:
        """Return the other agents, live or not, that have advertised themselves for the group."""

    def own_zone(self) -> tuple[str, str]:
        """Zone and region of this agent."""

    def runs_other_version(self, name: str) -> bool:
        """Whether an agent is not known to run this version, so that either may be unable to read the other's messages."""

    def state(self, name: str) -> tuple[str, float]:
        """Return an agent's SWIM state (alive, suspect, dead, left or unknown) and the seconds spent in it."""


def leader_of(seen: dict[str, ObservedMember], group_id: int) -> str:
    """Return the agent that claims to lead the group in the highest term, or an empty string."""
    found = [
        (member.info.term, member.name)
        for member in seen.values()
        if member.alive and member.info.role == LEADER and member.info.group_id == group_id
    ]
    return max(found)[1] if found else ""


def groups_of(seen: dict[str, ObservedMember]) -> dict[int, list[str]]:
    """Return member names by group ID. There should never be more than one group."""
    groups: dict[int, list[str]] = {}
    for member in seen.values():
        if member.info.group_id and member.alive and member.info.role in MEMBER_ROLES:
            groups.setdefault(member.info.group_id, []).append(member.name)
    return groups
