"""Describes the group's state and members for the admin API and metrics."""

from typing import Final

from agent.cluster.gossip.facts import ABSENT, CLIENT, MEMBER_ROLES, GroupHealth
from agent.consensus.group_state import GroupState
from agent.consensus.health import Follower
from agent.consensus.lifecycle import Membership
from agent.consensus.replica.log import Members
from agent.consensus.status import GroupHealthStatus, LocalState, MemberStatus, PendingRole

SILENT_ELECTIONS: Final = 3
"""Election timeouts without a message, after which a follower counts as down."""


def state(service: GroupState) -> LocalState:
    """Return off, client, founding, joining (which includes waiting to be added) or member."""
    if service.off:
        return "off"
    if service.config.role == "client":
        return "client"
    lifecycle = service.lifecycle
    if lifecycle.member is None:
        return "founding" if lifecycle.ballot or service.config.bootstrap or service.config.bootstrap_expect else "joining"
    host = lifecycle.member.host
    return "member" if host.me in (*host.members.voters, *host.members.learners, *host.members.outgoing) else "joining"


def members(service: GroupState) -> list[MemberStatus]:
    """List the group's members and the other live agents that advertise themselves for it."""
    local = service.lifecycle.member
    rows: list[MemberStatus] = []
    named = set()
    if local is not None:
        host = local.host
        known = host.members
        for peer in known.peers:
            named.add(peer.name)
            seen = service.seen.get(peer.name)
            own = peer.name == service.name
            rows.append(
                {
                    "name": peer.name,
                    "id": peer.id,
                    "role": "leader" if peer.id == host.leader else "voter" if peer.id in known.voters else "learner",
                    "pending_role": pending_role(peer.id, known, host.applier.members),
                    "zone": peer.zone,
                    "region": peer.region,
                    "priority": peer.priority,
                    "alive": own or (seen is not None and seen.alive and seen.info.member == peer.id),
                    "address": _address(*service.place) if own else _address(seen.info.address, seen.info.port) if seen is not None else "",
                    "durable": seen.info.durable if seen is not None else bool(service.config.data) if own else False,
                    "match": _match(local, peer.id),
                }
            )
    for one in sorted(service.seen.values(), key=lambda one: one.name):
        if one.name not in named and one.alive:
            rows.append(
                {
                    "name": one.name,
                    "id": one.info.member,
                    "role": "client" if one.info.wants == CLIENT else MEMBER_ROLES[one.info.role if local is None else ABSENT],
                    "pending_role": "",
                    "zone": one.zone,
                    "region": one.region,
                    "priority": one.info.priority,
                    "alive": True,
                    "address": _address(one.info.address, one.info.port),
                    "durable": one.info.durable,
                    "match": None,
                }
            )
    return rows


def followers(service: GroupState, local: Membership, now: float) -> dict[int, Follower]:
    """The other members as the leader sees them. A Byzantine epoch tracks no progress, so there gossip decides."""
    progress_by_member = getattr(local.core.core, "progress", {})
    found = {}
    for peer in local.host.members.peers:
        if peer.id == local.host.me:
            continue
        seen, progress = service.seen.get(peer.name), progress_by_member.get(peer.id)
        failed_s = seen.failed_s if seen is not None else 0.0
        is_alive = seen is not None and seen.alive and seen.info.member == peer.id
        if progress is None:
            found[peer.id] = Follower(is_alive, failed_s=failed_s)
            continue
        is_recent = now - progress.last_contact_at < SILENT_ELECTIONS * service.config.timing.election
        is_responsive = is_recent and (progress.has_responded or is_alive)  # a new leader has not heard from anyone yet
        found[peer.id] = Follower(is_responsive, progress.writable, progress.match, failed_s)
    return found


def health(assessment: GroupHealth | None) -> GroupHealthStatus | None:
    if assessment is None:
        return None
    return {
        "voters": assessment.voters,
        "can_lose": assessment.can_lose,
        "impaired": [
            {"name": member.name, "problem": member.problem, "lasting": member.is_lasting, "voter": member.is_voter}
            for member in assessment.impaired
        ],
        "nearly_full": list(assessment.nearly_full),
    }


def pending_role(member: int, known: Members, applied: Members) -> PendingRole:
    """The role that an unfinished change gives the member. Until its last entry commits, the group depends on the old voters."""
    if known.target:
        return "voter" if member in known.target and member not in known.voters else "" if member in known.target else "none"
    old_voters = known.established_voters(applied)
    if member in known.voters:
        return "" if member in old_voters else "voter"
    return "none" if member in old_voters else ""


def _match(local: Membership, member: int) -> int | None:
    """Return a member's match index, which only the leader knows. For the local member, return its commit index."""
    host = local.host
    if member == host.me:
        return int(host.core.commit)
    progress = getattr(local.core.core, "progress", {}).get(member) if host.leads else None
    return int(progress.match) if progress is not None else None


def _address(host: str, port: int) -> str:
    return (f"[{host}]:{port}" if ":" in host else f"{host}:{port}") if port else ""
