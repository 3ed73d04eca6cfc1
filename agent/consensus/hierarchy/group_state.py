"""The region replica, known regions and transport that the components of the global group share."""

import time
from collections.abc import Callable
from math import inf
from typing import TYPE_CHECKING, Final

from agent.cluster.region_endpoints import EndpointsByRegion
from agent.consensus.hierarchy.bootstrap import GlobalBootstrap
from agent.consensus.hierarchy.config import HierarchyConfig
from agent.consensus.hierarchy.core.part import GlobalPart
from agent.consensus.hierarchy.messages import StatusRequest, StatusResponse
from agent.consensus.hierarchy.region_replica import RegionReplica
from agent.consensus.hierarchy.stats import GlobalStats
from agent.consensus.hierarchy.transport import RegionTransport
from agent.consensus.leader_loss import LeaderLoss
from agent.consensus.service import Consensus

if TYPE_CHECKING:
    from agent.runtime.tls.mutual import MutualTls

POLL_S: Final = 0.25
OLD_S: Final = 3.0
"""Age at which the cached status expires."""
PENDING_MAX: Final = 16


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
    """One agent's view of the global consensus group."""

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
