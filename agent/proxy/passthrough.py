"""Requests for destinations that no service claims."""

from collections import OrderedDict
from typing import Final

from msgspec.structs import asdict

from agent.proxy.datapath import DataPath, RoutePolicy
from agent.proxy.http.gateways import is_local
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import Service, TrafficPolicy
from agent.proxy.routing.endpoint import EndpointSpec
from agent.proxy.routing.table import RouteTable
from agent.proxy.telemetry.counters import INBOUND
from agent.proxy.upstream.connection import UpstreamConnection
from agent.proxy.upstream.dialer import Dialer
from agent.proxy.upstream.pool import PinnedPool, Pool

PASSTHROUGH_MAX: Final = 1024


class Passthrough:
    """An LRU cache of policies for destinations that match no service, with one cluster each."""

    def __init__(self, path: DataPath, zone: str) -> None:
        self._path = path
        self._zone = zone
        self._pinned = True
        self._service = Service(endpoints=())
        self._policies: OrderedDict[tuple[str, int, bool, bool], RoutePolicy] = OrderedDict()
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

    def _application_hosts(self, port: int) -> list[str]:
        application = self._path.clusters.get("application")
        return [endpoint.host for endpoint in application.endpoints if endpoint.port == port] if application is not None else []

    def _veto_application(self, connection: UpstreamConnection) -> str:
        """Checks the connected address, because any number of names and spellings lead to this host."""
        peer = connection.transport.get_extra_info("peername")
        own = connection.transport.get_extra_info("sockname")
        if isinstance(peer, tuple) and peer[0] != own[0]:
            host = str(peer[0]).removeprefix("::ffff:")
            if not is_local(host.encode()) and host not in self._application_hosts(peer[1]):
                return ""
        return "remote clients must reach the application through the ingress listener"

    def make_pool(self, cluster: Cluster) -> Pool:
        """The pool for a cluster whose only endpoint may be a layer-4 balancer."""
        path, endpoint = self._path, cluster.endpoints[0]
        if not self._pinned:
            return path.make_pool(cluster, endpoint)
        pool = endpoint.pool = PinnedPool(path.loop, path.wheel, endpoint.host, endpoint.port, path.pool_limits(cluster))
        pool.dialer = path.connector.dialer(cluster, endpoint)
        return pool

    def policy(self, host: str, port: int, client: bytes = b"", inbound: bool = False) -> RoutePolicy:
        """Remote clients get separate connections to the application's port, so that each can be checked when it opens."""
        guarded = not is_local(client) and bool(self._application_hosts(port))
        key = (host, port, guarded, inbound)
        known = self._policies.get(key)
        if known is not None:
            self._policies.move_to_end(key)
            known.cluster.concurrency.tick(self._path.now)
            return known
        cluster = Cluster("passthrough", self._service, self._zone, self._path.random_u32())
        cluster.concurrency.attach(self._path.stall_detector, inbound=inbound)
        cluster.update([EndpointSpec(host, port)], self._path.loop.time())
        pool = self.make_pool(cluster)
        pool.dialer = Dialer(self._path.connector, identity="" if inbound else None)
        if guarded:
            pool.veto = self._veto_application
        policy = RoutePolicy(self._target, cluster, self._path.service_counters(INBOUND if inbound else "passthrough"))
        if len(self._policies) >= PASSTHROUGH_MAX:
            self._drop_oldest()
        self._policies[key] = policy
        return policy
