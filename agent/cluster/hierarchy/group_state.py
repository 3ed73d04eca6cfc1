"""The region replica, known regions and transport that the components of the global group share."""

import time
from collections.abc import Callable
from typing import TYPE_CHECKING

from agent.cluster.consensus.service import Consensus
from agent.cluster.hierarchy.bootstrap import GlobalBootstrap
from agent.cluster.hierarchy.config import HierarchyConfig
from agent.cluster.hierarchy.region_replica import RegionReplica
from agent.cluster.hierarchy.stats import GlobalStats
from agent.cluster.hierarchy.status_cache import StatusCache
from agent.cluster.hierarchy.transport import RegionTransport
from agent.cluster.region_endpoints import EndpointsByRegion
from agent.core.hierarchy.part import GlobalPart

if TYPE_CHECKING:
    from agent.runtime.transport.tls import MutualTls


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
        tls: "MutualTls | None",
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
        self.bootstrap = GlobalBootstrap(cluster, group, region, config.regions, consensus.config.timing.settle)
        self.replica: RegionReplica | None = None
        self.endpoints: EndpointsByRegion = {}
        """Other regions' endpoints. They are kept after gossip drops them, so that a partitioned region can be reached again."""

    @property
    def client_only(self) -> bool:
        return self.consensus.client_only

    @property
    def has_lost_leader(self) -> bool:
        """Elections between regions have no short bound, so global requests always wait for one."""
        return False

    @property
    def part(self) -> GlobalPart | None:
        """The global part of the local state machine, if any."""
        machine = self.consensus.machine
        part = machine.parts.get("global") if machine is not None else None
        return part if isinstance(part, GlobalPart) else None

    def without_s(self) -> float:
        """Return the seconds without a known global leader, or 0 if there is one."""
        return self.replica.without_s() if self.replica is not None else self.status_cache.without_s(time.monotonic())
