"""One agent's view of its consensus group: its replica, the leader, and the members that it knows from their advertisements."""

from collections.abc import Callable
from random import Random, SystemRandom
from typing import TYPE_CHECKING, Final

from agent.cluster.gossip.facts import ABSENT, CLIENT, LEADER, LEARNER, VOTER, GroupHealth, MemberInfo
from agent.consensus import messages
from agent.consensus.config import ConsensusConfig
from agent.consensus.detours import Detours
from agent.consensus.directory import MemberDirectory, ObservedMember, groups_of, leader_of
from agent.consensus.host import Host
from agent.consensus.lifecycle import Lifecycle
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.registry import Registry
from agent.consensus.messaging import Messenger
from agent.consensus.modes.core import messages as wire
from agent.consensus.modes.core.epoch import BYZANTINE
from agent.consensus.remote_reads import ReplicaLink
from agent.core.host_port import Place
from agent.runtime.log import Logger
from agent.runtime.peers.transport import PeerTransport
from agent.runtime.peers.wire import Frame

if TYPE_CHECKING:
    from agent.runtime.tls.mutual import MutualTls

WANTS: Final = {"voter": VOTER, "learner": LEARNER, "client": CLIENT}
CONNECTIONS_MAX: Final = 128
"""Limit on connections to other agents in the group."""


class GroupState:
    """The state that the components of a consensus service share."""

    def __init__(
        self,
        config: ConsensusConfig,
        cluster: str,
        name: str,
        directory: MemberDirectory,
        log: Logger,
        keys: Callable[[], tuple[bytes, ...]],
        tls: MutualTls | None,
        registry: Registry | None,
        emit_event: Callable[[str, str], None],
    ) -> None:
        self.config = config
        self.name = name
        self.log = log
        self.directory = directory
        self.lifecycle = Lifecycle(config, cluster, name, log, registry)
        self.off = ""
        """Why consensus is disabled on this agent. Empty while it is running or starting."""
        self.emit_event = emit_event
        self.place: Place = ("", 0)
        rng = Random(SystemRandom().getrandbits(64))
        self.transport = PeerTransport(cluster, name, self._on_frames, self._on_unreachable, log, rng, keys, tls)
        self.messenger = Messenger(config.group, self.transport, wire.encode, wire.decode)
        self.messenger.runs_other_version = directory.runs_other_version
        self.detours = Detours(config.group, self.transport, self.messenger, self._relays, log)
        self.client_only = config.role == "client"
        self.leaving = False
        """Whether this agent advertises that it is shutting down."""
        self.seen: dict[str, ObservedMember] = {}
        """The membership that other agents advertised at the last poll."""
        self.advertised_leader = ""
        """The agent that advertises itself as leader."""
        self.groups = 0
        """Number of visible groups with this name. More than one means a split brain."""
        self.replicas: list[str] = []
        """The other live members, to which this agent keeps connections."""
        self.own_assessment: GroupHealth | None = None
        """Set while this agent leads."""
        self.replica_link = ReplicaLink(self._probe)
        """Used only by an agent without a replica."""

    def host(self) -> Host | None:
        member = self.lifecycle.member
        return member.host if member is not None and not member.host.broken else None

    @property
    def machine(self) -> Machine | None:
        """The local state machine, if any. Read it inside a read's `ready` callback."""
        return self.lifecycle.member.machine if self.lifecycle.member is not None and not self.off else None

    @property
    def leads(self) -> bool:
        host = self.host()
        return host is not None and host.leads

    def machine_ms(self) -> int:
        """Return the machine time for a new command or, if this replica cannot propose, that of the last applied one."""
        member = self.lifecycle.member
        return 0 if member is None else member.host.machine_ms() if member.host.takes else member.machine.time_ms

    def leader_name(self) -> str:
        """Return the remote leader's agent name, or an empty string if there is none."""
        host = self.host()
        if host is not None and host.leader:
            if name := self.messenger.name_of(host.leader):
                return name if name != self.name else ""
        return self.replica_link.leader or self.advertised_leader

    def health(self) -> GroupHealth | None:
        """The leader's assessment of the group, if there is a leader that makes one."""
        if self.leads:
            return self.own_assessment
        leader = self.seen.get(self.leader_name())
        return leader.info.health if leader is not None else None

    def _probe(self, name: str) -> None:
        self.send_message(name, messages.Queries((messages.PROBE,)))

    def _relays(self) -> list[str]:
        """The voters. None in Byzantine mode, where a voter may forge messages."""
        host = self.host()
        if host is not None and host.mode == BYZANTINE:
            return []
        if host is not None and host.members.voters:
            return [self.messenger.name_of(voter) for voter in host.members.voters]
        return [name for name, member in self.seen.items() if member.info.role in (VOTER, LEADER)]

    def send_message(self, name: str, message: messages.Message) -> bool:
        return self.messenger.send_message(name, message)

    def _on_frames(self, name: str, frames: list[Frame]) -> None:
        self.messenger.on_frames(name, frames)

    def _on_unreachable(self, name: str) -> None:
        self.messenger.on_unreachable(name)

    # -- advertising

    def _exchange_advertisements(self) -> None:
        """Process the other agents' advertisements, update connections and publish our own."""
        lifecycle, host = self.lifecycle, self.host()
        groups = groups_of(self.seen)
        if lifecycle.group_id and host is not None:
            groups.setdefault(lifecycle.group_id, []).append(self.name)
        if len(groups) > 1 and self.groups <= 1:
            self.log.error("consensus_split", groups={f"{group:x}": names for group, names in groups.items()})
            self.emit_event("consensus", f"found {len(groups)} groups named {self.config.group}")
        self.groups = len(groups)
        group_id = lifecycle.group_id or (max(groups, key=lambda group: (len(groups[group]), group)) if groups else 0)
        self.advertised_leader = leader_of(self.seen, group_id) if group_id else ""
        if host is not None:
            for member in self.seen.values():
                if member.info.group_id == lifecycle.group_id and member.info.member:
                    self.messenger.add_member(member.info.member, member.name)
        self._connect(group_id)
        self.publish()

    def _connect(self, group_id: int) -> None:
        """Keep connections to the members, preferring those that a leader must reach."""
        wanted: dict[str, Place] = {}
        host = self.host()
        named = {peer.name for peer in host.members.peers} if host is not None else set()
        rows = [member for member in self.seen.values() if member.info.port and member.alive]
        rows.sort(key=lambda member: (member.name not in named, -member.info.role if member.info.role != CLIENT else 1, member.name))
        for member in rows:
            in_our_group = member.info.group_id == group_id and member.info.role in (LEARNER, VOTER, LEADER)
            if (member.name in named or (in_our_group and group_id)) and len(wanted) < CONNECTIONS_MAX:
                wanted[member.name] = (member.info.address, member.info.port)
        self.replicas = list(wanted)
        self.transport.want(wanted)

    def own_info(self) -> MemberInfo:
        """Return this agent's advertisement."""
        lifecycle, host, config = self.lifecycle, self.host(), self.config
        role = ABSENT
        if self.client_only:
            role = CLIENT
        elif host is not None and host.me in (*host.members.voters, *host.members.outgoing):
            role = LEADER if host.leads else VOTER
        elif host is not None and host.me in host.members.learners:
            role = LEARNER
        bootstrapping = config.role == "voter" and not lifecycle.group_id
        return MemberInfo(
            group_id=lifecycle.group_id if role in (LEARNER, VOTER, LEADER) else 0,
            member=0 if self.client_only or self.off else lifecycle.member_state.member,
            address=self.place[0],
            port=self.place[1],
            role=role,
            wants=WANTS[config.role],
            term=host.term if host is not None else 0,
            priority=config.priority,
            durable=not config.memory,
            leaving=self.leaving,
            expect=(len(config.bootstrap) or config.bootstrap_expect) if bootstrapping else 0,
            ballot=lifecycle.ballot,
            promised=lifecycle.promised,
            key=lifecycle.public_key,
            floor=lifecycle.floor if bootstrapping else 0,
            founder=lifecycle.is_founder,
            health=self.own_assessment if role == LEADER else None,
        )

    def own_seen(self) -> ObservedMember:
        """Return this agent as the others observe it."""
        zone, region = self.directory.own_zone()
        return ObservedMember(self.name, self.own_info(), alive=True, failed_s=0.0, zone=zone, region=region)

    def publish(self) -> None:
        self.directory.advertise(self.config.group, self.own_info())
