"""Describes the global group's state and regions for the admin API and metrics."""

from agent.consensus.hierarchy.group_state import GlobalState
from agent.consensus.hierarchy.status import RegionRole, RegionState, RegionStatus


def state(shared: GlobalState) -> RegionState:
    """Return off, client (no local copy), founding (no global group yet), joining (not added yet), member or removed."""
    part, replica = shared.part, shared.replica
    if shared.consensus.off:
        return "off"
    if shared.client_only:
        return "client"
    if part is None or not part.me:
        return "founding"
    members = replica.members if replica is not None else part.members
    if part.me in (*members.voters, *members.learners, *members.outgoing):
        return "member"
    return "removed" if replica is not None and replica.role == "removed" else "joining"


def reason(shared: GlobalState, leader: int) -> str:
    """Return why the global group is not ready, or an empty string."""
    if shared.consensus.off:
        return shared.consensus.off
    if shared.rivals:
        return f"suspended, as another global group exists in {', '.join(shared.rivals)}: keep one (`pilotfish consensus regions join`)"
    part = shared.part
    if part is not None and not part.me and shared.consensus.leads:
        return shared.bootstrap.why
    if leader or shared.client_only:
        return ""
    if part is None or not part.me:
        return "the region's leader has not recorded which regions bootstrap the global group"
    return "no region leads: this one is cut off, or a majority of the regions is gone"


def regions(shared: GlobalState, leader: int) -> list[RegionStatus]:
    """List the member regions and the other visible regions."""
    part, replica = shared.part, shared.replica
    rows = []
    named = set()
    members = replica.members if replica is not None else part.members if part is not None else None
    progress = replica.core.progress if replica is not None and replica.leads else {}
    voters = members.established_voters(part.members) if members is not None and part is not None else ()
    for peer in members.peers if members is not None else ():
        named.add(peer.name)
        own = part is not None and peer.id == part.me
        found = progress.get(peer.id)
        endpoints = shared.endpoints.get(peer.name, {})
        matching = [endpoint for endpoint in endpoints.values() if endpoint.member == peer.id]
        match = (replica.core.commit if replica is not None else None) if own else found.match if found is not None else None
        role: RegionRole = "leader" if peer.id == leader else "voter" if peer.id in voters else "learner"
        rows.append(_row(peer.name, peer.id, role, own or bool(matching), own or bool(shared.region_transport.peer_for(peer.name)), match))
    for name, endpoints in sorted(shared.endpoints.items()):
        if name not in named:
            member = next((endpoint.member for endpoint in endpoints.values()), 0)
            rows.append(_row(name, member, "absent", bool(endpoints), bool(shared.region_transport.peer_for(name)), None))
    return rows


def _row(name: str, member: int, role: RegionRole, seen: bool, connected: bool, match: int | None) -> RegionStatus:
    """Build one region's row. `connected` refers to this agent's own connection."""
    return {"region": name, "member": member, "role": role, "seen": seen, "connected": connected, "match": match}


def address(host: str, port: int) -> str:
    return (f"[{host}]:{port}" if ":" in host else f"{host}:{port}") if port else ""
