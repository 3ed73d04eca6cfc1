"""Bootstraps the global group exactly once, from regional groups that all founders agree on. No I/O.

A region's member id is its regional group's id, so a recreated regional group is a new member. When a regional leader sees all
founding groups in gossip, it records them in the regional log, which binds the region to that global group. Their hash is the global
group's id and appears in every frame, so regions that recorded different sets ignore each other. A majority of one set can commit,
and no region records two sets, so at most one group can.

A region that sees an existing global group waits to be added instead.
"""

import hashlib
from collections.abc import Mapping
from typing import Final

from agent.cluster.gossip.facts import RegionEndpoint
from agent.consensus.hierarchy.core.commands import BootstrapGlobal
from agent.consensus.hierarchy.core.part import GlobalPart
from agent.consensus.replica.log import Members, Peer

Regions = Mapping[str, Mapping[str, RegionEndpoint]]
_HASH: Final = b"pilotfish-global-founding:"


def id_of(cluster: str, group: str, members: Members) -> int:
    """Hash the initial members to a global group ID from 1 to 2**53-1."""
    text = repr((cluster, group, tuple((peer.name, peer.id) for peer in members.peers))).encode()
    return int.from_bytes(hashlib.sha256(_HASH + text).digest()[:8], "big") % (2**53 - 1) + 1


def member_of(endpoints: Mapping[str, RegionEndpoint]) -> int:
    """Return the member ID that a region's endpoints advertise, or 0 if they disagree."""
    advertised = {endpoint.member for endpoint in endpoints.values() if endpoint.leads and endpoint.member} or {
        endpoint.member for endpoint in endpoints.values() if endpoint.member
    }
    return advertised.pop() if len(advertised) == 1 else 0


def groups_of(regions: Regions) -> set[int]:
    """Return the global groups that other regions belong to."""
    return {endpoint.group_id for endpoints in regions.values() for endpoint in endpoints.values() if endpoint.group_id}


def rivals_of(group: int, regions: Regions) -> list[str]:
    """Return the regions that belong to another global group than this one."""
    return sorted(region for region, endpoints in regions.items() if groups_of({region: endpoints}) - {group})


class GlobalBootstrap:
    """Bootstrap state of a regional leader. `regions` are the initial members. In its methods, `home` is the regional group's ID."""

    def __init__(self, cluster: str, group: str, region: str, regions: tuple[str, ...], settle_s: float) -> None:
        self._cluster = cluster
        self._group = group
        self._region = region
        self._regions = tuple(sorted(regions))
        self._settle_s = settle_s
        self._found_command: BootstrapGlobal | None = None
        self._since = 0.0
        self.why = "the region has no leader yet"
        """What bootstrap is waiting for, shown to operators."""

    def id_of(self, members: Members) -> int:
        """Return the ID of a global group with these initial members."""
        return id_of(self._cluster, self._group, members)

    def next_step(self, now: float, part: GlobalPart, home: int, regions: Regions) -> BootstrapGlobal | None:
        """Return the command that the regional group should commit now, if any."""
        if part.me:
            if part.home == home:
                self.why = ""
                return None
            # The regional log was recovered, and may have lost what the old member acknowledged.
            self.why = "the region's group was recovered and counts as a new member: add it (`pilotfish consensus regions add`)"
            return BootstrapGlobal(home, Members(), part.group, home, anew=True)
        found_command = self._candidate_command(home, regions)
        if found_command is None or self._found_command is None or found_command != self._found_command:
            self._found_command, self._since = found_command, now
        if found_command is None or now - self._since < self._settle_s:
            return None
        return found_command

    def _candidate_command(self, home: int, regions: Regions) -> BootstrapGlobal | None:
        groups = groups_of(regions)
        members = self._members(home, regions)
        if members is not None:
            group = id_of(self._cluster, self._group, members)
            if not groups or group in groups:
                self.why = f"found {', '.join(self._regions)}; waiting for membership to stabilize"
                return BootstrapGlobal(home, members, group, home)
        if len(groups) > 1:
            self.why = f"regions belong to {len(groups)} global groups: {', '.join(f'{group:x}' for group in sorted(groups))}"
        elif groups:
            self.why = f"a global group already exists: add this region (`pilotfish consensus regions add {self._region}`)"
            return BootstrapGlobal(home, Members(), groups.pop(), home)
        return None

    def _members(self, home: int, regions: Regions) -> Members | None:
        if self._region not in self._regions:
            self.why = "no global group exists yet, and this region is not configured to create one (consensus.hierarchy.regions)"
            return None
        found = {self._region: home}
        for region in self._regions:
            if region != self._region:
                found[region] = member_of(regions.get(region, {}))
        missing = [region for region, member in found.items() if not member]
        if missing:
            self.why = f"{', '.join(missing)} in `regions` are not visible, or have no regional group yet"
            return None
        peers = tuple(sorted((Peer(member, region, "", region) for region, member in found.items()), key=lambda peer: peer.id))
        return Members(voters=tuple(peer.id for peer in peers), peers=peers)
