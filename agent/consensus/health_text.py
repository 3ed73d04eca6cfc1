"""Describes a group's health in the same words for `doctor`, the status commands and the console."""

from typing import Final

from agent.consensus.status import GroupHealthStatus, ImpairedMemberStatus
from agent.core.text import plural

_PROBLEMS: Final = {"down": "is down", "read_only": "cannot write to its disk", "behind": "cannot catch up with the leader"}


def margin(health: GroupHealthStatus) -> str:
    if not health["can_lose"]:
        return "the group cannot lose another voter" if health["impaired"] else "the group cannot lose a voter"
    return f"the group can lose {plural(health['can_lose'], 'more voter' if health['impaired'] else 'voter')}"


def impairment(member: ImpairedMemberStatus) -> str:
    role = "voter" if member["voter"] else "learner"
    problem = _PROBLEMS.get(member["problem"], member["problem"])
    return f"{role} {member['name']} {problem}"


def lasting_impairments(health: GroupHealthStatus) -> list[tuple[ImpairedMemberStatus, str]]:
    """Each member that needs an operator, with a description."""
    return [(member, f"{impairment(member)}: {margin(health)}") for member in health["impaired"] if member["lasting"]]


def nearly_full(limit: str) -> str:
    return f"the replicated store has nearly reached its limit on {limit}"
