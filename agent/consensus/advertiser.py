"""Advertises this agent's role in the group and connects to the members that others advertise."""

from typing import Final

from agent.cluster.gossip.facts import ABSENT, CLIENT, LEADER, LEARNER, VOTER, MemberInfo
from agent.consensus.directory import ObservedMember, groups_of, leader_of
from agent.consensus.group_state import GroupState
from agent.core.host_port import Place

WANTS: Final = {"voter": VOTER, "learner": LEARNER, "client": CLIENT}
CONNECTIONS_MAX: Final = 128
"""Limit on connections to other agents in the group."""


class Advertiser:
    def __init__(self, service: GroupState) -> None:
        self._service = service
        self.groups = 0
        """Number of visible groups with this name. More than one means a split brain."""
        self.replicas: list[str] = []
        """The other live members, to which this agent keeps connections."""

    def poll(self, seen: dict[str, ObservedMember]) -> None:
        """Process the other agents' advertisements, update connections and publish our own."""
        service = self._service
        lifecycle, host = service.lifecycle, service.host()
        groups = groups_of(seen)
        if lifecycle.group_id and host is not None:
            groups.setdefault(lifecycle.group_id, []).append(service.name)
        if len(groups) > 1 and self.groups <= 1:
            service.log.error("consensus_split", groups={f"{group:x}": names for group, names in groups.items()})
            service.emit_event("consensus", f"found {len(groups)} groups named {service.config.group}")
        self.groups = len(groups)
        group_id = lifecycle.group_id or (max(groups, key=lambda group: (len(groups[group]), group)) if groups else 0)
        service.advertised_leader = leader_of(seen, group_id) if group_id else ""
        if host is not None:
            for member in seen.values():
                if member.info.group_id == lifecycle.group_id and member.info.member:
                    service.messenger.add_member(member.info.member, member.name)
        self._connect(seen, group_id)
        self.publish()

    def _connect(self, seen: dict[str, ObservedMember], group_id: int) -> None:
        """Keep connections to the members, preferring those that a leader must reach."""
        wanted: dict[str, Place] = {}
        host = self._service.host()
        named = {peer.name for peer in host.members.peers} if host is not None else set()
        rows = [member for member in seen.values() if member.info.port and member.alive]
        rows.sort(key=lambda member: (member.name not in named, -member.info.role if member.info.role != CLIENT else 1, member.name))
        for member in rows:
            in_our_group = member.info.group_id == group_id and member.info.role in (LEARNER, VOTER, LEADER)
            if (member.name in named or (in_our_group and group_id)) and len(wanted) < CONNECTIONS_MAX:
                wanted[member.name] = (member.info.address, member.info.port)
        self.replicas = list(wanted)
        self._service.transport.want(wanted)

    def own_info(self) -> MemberInfo:
        """Return this agent's advertisement."""
        service = self._service
        lifecycle, host, config = service.lifecycle, service.host(), service.config
        role = ABSENT
        if service.client_only:
            role = CLIENT
        elif host is not None and host.me in (*host.members.voters, *host.members.outgoing):
            role = LEADER if host.leads else VOTER
        elif host is not None and host.me in host.members.learners:
            role = LEARNER
        bootstrapping = config.role == "voter" and not lifecycle.group_id
        return MemberInfo(
            group_id=lifecycle.group_id if role in (LEARNER, VOTER, LEADER) else 0,
            member=0 if service.client_only or service.off else lifecycle.member_state.member,
            address=service.place[0],
            port=service.place[1],
            role=role,
            wants=WANTS[config.role],
            term=host.term if host is not None else 0,
            priority=config.priority,
            durable=not config.memory,
            leaving=service.leaving,
            expect=(len(config.bootstrap) or config.bootstrap_expect) if bootstrapping else 0,
            ballot=lifecycle.ballot,
            promised=lifecycle.promised,
            key=lifecycle.public_key,
            floor=lifecycle.floor if bootstrapping else 0,
            founder=lifecycle.is_founder,
            health=service.own_assessment if role == LEADER else None,
        )

    def own_seen(self) -> ObservedMember:
        """Return this agent as the others observe it."""
        zone, region = self._service.directory.own_zone()
        return ObservedMember(self._service.name, self.own_info(), alive=True, failed_s=0.0, zone=zone, region=region)

    def publish(self) -> None:
        self._service.directory.advertise(self._service.config.group, self.own_info())
