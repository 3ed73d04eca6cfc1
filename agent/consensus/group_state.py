"""The configuration, replica, leader and transport that the components of a consensus service share."""

from collections.abc import Callable
from random import Random, SystemRandom
from typing import TYPE_CHECKING

from agent.cluster.gossip.facts import LEADER, VOTER, GroupHealth
from agent.consensus import messages
from agent.consensus.config import ConsensusConfig
from agent.consensus.detours import Detours
from agent.consensus.directory import MemberDirectory, ObservedMember
from agent.consensus.host import Host
from agent.consensus.lifecycle import Lifecycle
from agent.consensus.machine.machine import Machine
from agent.consensus.machine.registry import Registry
from agent.consensus.messaging import Messenger
from agent.consensus.modes.core import messages as wire
from agent.consensus.modes.core.epoch import BYZANTINE
from agent.consensus.replica_link import ReplicaLink
from agent.core.host_port import Place
from agent.runtime.log import Logger
from agent.runtime.peers.transport import PeerTransport
from agent.runtime.peers.wire import Frame

if TYPE_CHECKING:
    from agent.runtime.tls.mutual import MutualTls


class GroupState:
    """One agent's view of its consensus group."""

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
