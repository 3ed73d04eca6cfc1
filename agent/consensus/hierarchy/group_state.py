"""One agent's view of the global group: the region's replica, the known regions, and the routes to other agents.

An address is the name of a local agent, `@` plus an agent in another region, or `>` plus a region, meaning its current contact agent.
"""

import time
from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING, Final, cast

from agent.cluster.region_endpoints import EndpointsByRegion
from agent.consensus.hierarchy import messages
from agent.consensus.hierarchy.bootstrap import GlobalBootstrap
from agent.consensus.hierarchy.config import HierarchyConfig
from agent.consensus.hierarchy.core.part import GlobalPart
from agent.consensus.hierarchy.messages import StatusRequest, StatusResponse
from agent.consensus.hierarchy.region_replica import RegionReplica
from agent.consensus.hierarchy.stats import GlobalStats
from agent.consensus.hierarchy.status import RegionRole, RegionState, RegionStatus
from agent.consensus.hierarchy.transport import RegionTransport
from agent.consensus.leader_loss import LeaderLoss
from agent.consensus.messages import GlobalEnvelope, Queries, QueryResults
from agent.consensus.raft import wire as raft_wire
from agent.consensus.raft.messages import Message as RaftMessage
from agent.consensus.replica.io import Unreachable
from agent.consensus.service import Consensus
from agent.consensus.urgency import is_urgent_for_replica

if TYPE_CHECKING:
    from agent.runtime.tls.mutual import MutualTls

POLL_S: Final = 0.25
OLD_S: Final = 3.0
"""Age at which the cached status expires."""
PENDING_MAX: Final = 16
UNREACHABLE_S: Final = 0.25
"""Minimum interval between `Unreachable` inputs for one region."""


class StatusCache:
    """The global group's status, as last reported by the region's representative."""

    def __init__(self) -> None:
        self.last: StatusResponse | None = None
        self.last_contact_at = 0.0
        self.request_started_at = -inf
        self._pending: dict[int, float] = {}
        self._ticket = 0

    def request(self, now: float, wanted: bool) -> StatusRequest:
        """Create and track a status request."""
        self._ticket += 1
        self._pending[self._ticket] = now
        if len(self._pending) > PENDING_MAX:
            del self._pending[next(iter(self._pending))]
        self.request_started_at = now
        return StatusRequest(self._ticket, wanted)

    def on_status(self, message: StatusResponse, now: float) -> float | None:
        """Cache a response and return when it was requested, or None if the ticket is unknown or too old."""
        requested_at = self._pending.pop(message.ticket, None)
        if requested_at is not None and message.acting:
            self.last, self.last_contact_at = message, now
        return requested_at

    def leader(self, now: float) -> int:
        """Return the leading region's member ID, or 0 if there is none or the status has expired."""
        last = self.last
        return last.leader if last is not None and now - self.last_contact_at < OLD_S else 0

    def without_s(self, now: float) -> float:
        """Return the reported seconds without a global leader, or 0 if unknown. One may have been elected since the report."""
        last = self.last
        if last is None or last.leader or now - self.last_contact_at >= OLD_S:
            return 0.0
        return last.without_s


class GlobalState:
    """Implements `forwarding.GlobalRouting`."""

    def __init__(
        self,
        consensus: Consensus,
        config: HierarchyConfig,
        group: str,
        cluster: str,
        region: str,
        keys: Callable[[], tuple[bytes, ...]],
        tls: MutualTls | None,
    ) -> None:
        self.config = config
        self.consensus = consensus
        self.group = group
        self.region = region
        self.name = consensus.name
        self.log = consensus.log
        self.stats = GlobalStats()
        self.region_transport = RegionTransport(cluster, consensus.name, region, consensus.log, keys, tls)
        self.status_cache = StatusCache()
        self.leader_loss = LeaderLoss(config.timing.election, POLL_S)
        self.bootstrap = GlobalBootstrap(cluster, group, region, config.regions, consensus.config.timing.settle)
        self.replica: RegionReplica | None = None
        self.endpoints: EndpointsByRegion = {}
        """Other regions' endpoints. They are kept after gossip drops them, so that a partitioned region can be reached again."""
        self.rivals: list[str] = []
        """With `adopt_groups`, the live regions of another global group. While there are any, no agent represents this region."""
        self.rivals_since = 0.0
        self._unreachable_at: dict[int, float] = {}

    @property
    def client_only(self) -> bool:
        return self.consensus.client_only

    @property
    def has_lost_leader(self) -> bool:
        """Whether this agent has lost its region's leader, or the leading region, for longer than an election takes."""
        return self.consensus.has_lost_leader or (self.leader_loss.is_lasting and not self.has_leader())

    def has_leader(self) -> bool:
        if self.rivals:
            return False
        if self.replica is not None:
            return self.replica.without_s() == 0
        return self.status_cache.leader(time.monotonic()) != 0

    @property
    def part(self) -> GlobalPart | None:
        """The global part of the local state machine, if any."""
        machine = self.consensus.machine
        part = machine.parts.get("global") if machine is not None else None
        return part if isinstance(part, GlobalPart) else None

    def without_s(self) -> float:
        """Return the seconds without a known global leader, or 0 if there is one."""
        if self.rivals:
            return time.monotonic() - self.rivals_since
        return self.replica.without_s() if self.replica is not None else self.status_cache.without_s(time.monotonic())

    # -- routing

    def host(self) -> RegionReplica | None:
        return self.replica

    def leader_name(self) -> str:
        replica = self.replica
        if replica is None:
            return self.consensus.leader_name() if self.status_cache.leader(time.monotonic()) else ""
        region = self.region_of(replica.leader) if replica.leader and not replica.leads else ""
        return f">{region}" if region and self.region_transport.peer_for(region) else ""

    def region_of(self, member: int) -> str:
        """Return the region with this global member ID, or an empty string if unknown."""
        part = self.part
        for peer in part.members.peers if part is not None else ():
            if peer.id == member:
                return peer.name
        return next(
            (name for name, endpoints in self.endpoints.items() for endpoint in endpoints.values() if endpoint.member == member), ""
        )

    # -- out

    def send(self, address: str, message: messages.Message) -> bool:
        """Send a message. Return False if there is no route."""
        payload = messages.encode(message)
        if address.startswith(">"):
            return self.region_transport.send_message(self.region_transport.peer_for(address[1:]), payload)
        if address.startswith("@"):
            return self.region_transport.send_message(address[1:], payload)
        return self.consensus.send_message(address, GlobalEnvelope(payload))

    def across(self, member: int, message: object) -> None:
        """Send a Raft message to a region's representative."""
        replica = self.replica
        if replica is None:
            return
        region = self.region_of(member)
        payload = raft_wire.encode(cast(RaftMessage, message))
        if region and self.region_transport.send(region, replica.member, member, payload, is_urgent=is_urgent_for_replica(message)):
            return
        now = time.monotonic()
        if now - self._unreachable_at.get(member, -inf) >= UNREACHABLE_S:
            self._unreachable_at[member] = now
            replica.feed(Unreachable(member))

    def send_query(self, name: str, message: Queries | QueryResults) -> bool:
        """Send a remote read or its response, between an agent without a replica and one that has it."""
        if isinstance(message, Queries):
            return self.send(name, messages.Queries(message.items))
        return self.send(name, messages.QueryResults(message.items))

    # -- status

    def _region_state(self) -> RegionState:
        """Return off, client (no local copy), founding (no global group yet), joining (not added yet), member or removed."""
        part, replica = self.part, self.replica
        if self.consensus.off:
            return "off"
        if self.client_only:
            return "client"
        if part is None or not part.me:
            return "founding"
        members = replica.members if replica is not None else part.members
        if part.me in (*members.voters, *members.learners, *members.outgoing):
            return "member"
        return "removed" if replica is not None and replica.role == "removed" else "joining"

    def _reason(self, leader: int) -> str:
        """Return why the global group is not ready, or an empty string."""
        if self.consensus.off:
            return self.consensus.off
        if self.rivals:
            return f"suspended, as another global group exists in {', '.join(self.rivals)}: keep one (`pilotfish consensus regions join`)"
        part = self.part
        if part is not None and not part.me and self.consensus.leads:
            return self.bootstrap.why
        if leader or self.client_only:
            return ""
        if part is None or not part.me:
            return "the region's leader has not recorded which regions bootstrap the global group"
        return "no region leads: this one is cut off, or a majority of the regions is gone"

    def _region_rows(self, leader: int) -> list[RegionStatus]:
        """List the member regions and the other visible regions."""
        part, replica = self.part, self.replica
        rows = []
        named = set()
        members = replica.members if replica is not None else part.members if part is not None else None
        progress = replica.core.progress if replica is not None and replica.leads else {}
        voters = members.established_voters(part.members) if members is not None and part is not None else ()
        for peer in members.peers if members is not None else ():
            named.add(peer.name)
            own = part is not None and peer.id == part.me
            found = progress.get(peer.id)
            endpoints = self.endpoints.get(peer.name, {})
            matching = [endpoint for endpoint in endpoints.values() if endpoint.member == peer.id]
            match = (replica.core.commit if replica is not None else None) if own else found.match if found is not None else None
            role: RegionRole = "leader" if peer.id == leader else "voter" if peer.id in voters else "learner"
            rows.append(
                _row(peer.name, peer.id, role, own or bool(matching), own or bool(self.region_transport.peer_for(peer.name)), match)
            )
        for name, endpoints in sorted(self.endpoints.items()):
            if name not in named:
                member = next((endpoint.member for endpoint in endpoints.values()), 0)
                rows.append(_row(name, member, "absent", bool(endpoints), bool(self.region_transport.peer_for(name)), None))
        return rows


def _row(name: str, member: int, role: RegionRole, seen: bool, connected: bool, match: int | None) -> RegionStatus:
    """Build one region's row. `connected` refers to this agent's own connection."""
    return {"region": name, "member": member, "role": role, "seen": seen, "connected": connected, "match": match}
