"""Describes the group's state and members for the admin API and metrics."""

from agent.consensus.group_state import GroupState
from agent.consensus.lifecycle import Membership
from agent.consensus.status import LocalState, MemberStatus, PendingRole
from agent.core.gossip.facts import ABSENT, CLIENT, MEMBER_ROLES
from agent.core.replica.log import Members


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
                    "becomes": pending_role(peer.id, known, host.applier.members),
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
                    "becomes": "",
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
