"""Requests for destinations that no service claims."""

from collections import OrderedDict
from typing import Final

from msgspec.structs import asdict

from agent.core.routing.cluster import Cluster
from agent.core.routing.config import Service, TrafficPolicy
from agent.core.routing.endpoint import EndpointSpec
from agent.core.routing.table import RouteTable
from agent.proxy.datapath import DataPath, RoutePolicy
from agent.proxy.pinned_pool import PinnedPool
from agent.proxy.pool import Pool

PASSTHROUGH_MAX: Final = 1024


class Passthrough:
    """Policies for destinations that no service claims, one cluster each, the least recently used dropped."""

    def __init__(self, path: DataPath, zone: str) -> None:
        self._path = path
        self._zone = zone
        self._pinned = True
        self._service = Service(endpoints=())
        self._policies: OrderedDict[tuple[str, int], RoutePolicy] = OrderedDict()
        table = RouteTable({"passthrough": self._service})
        self._target = table.services["passthrough"].default

    def configure(self, policy: TrafficPolicy, pinned: bool) -> None:
        """Apply `egress.passthrough`. Requests in flight finish under the previous policy."""
        service = Service(**asdict(policy))
        if service != self._service or pinned != self._pinned:
            self._pinned = pinned
            self._service = service
            self._target = RouteTable({"passthrough": service}).services["passthrough"].default
            while self._policies:
                self._drop_oldest()

    def _drop_oldest(self) -> None:
        _, old = self._policies.popitem(last=False)
        for endpoint in old.cluster.endpoints:
            if isinstance(endpoint.pool, Pool):
                endpoint.pool.close()

    def policy(self, host: str, port: int) -> RoutePolicy:
        known = self._policies.get((host, port))
        if known is not None:
            self._policies.move_to_end((host, port))
            known.cluster.limit.tick(self._path.now)
            return known
        cluster = Cluster("passthrough", self._service, self._zone, self._path.random_u32())
        cluster.update([EndpointSpec(host, port)], self._path.loop.time())
        if self._pinned:
            cluster.endpoints[0].pool = PinnedPool(self._path.loop, self._path.wheel, host, port, self._path.pool_limits(cluster))
        policy = RoutePolicy(self._target, cluster, self._path.service_counters("passthrough"))
        if len(self._policies) >= PASSTHROUGH_MAX:
            self._drop_oldest()
        self._policies[(host, port)] = policy
        return policy
