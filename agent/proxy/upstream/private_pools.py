"""Upstream connections for a client that uses NTLM or Negotiate (RFC 4559).

These schemes authenticate the connection: the server treats every later request on it as that user's, with or without credentials. So from
its first such request, a client connection has upstream connections of its own, stays with one endpoint, and bypasses the cache.
"""

from typing import Final

from agent.core.http import fields as f
from agent.core.http.head import RequestHead
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.endpoint import Endpoint
from agent.proxy.upstream.pool import Pool, PoolLimits

IDLE_S: Final = 86_400.0
"""The login lasts as long as the client's connection, which has its own idle timeout."""
_SCHEMES: Final = (b"ntlm", b"negotiate", b"nego2")
_LOWER_N: Final = 110


def authenticates_connection(head: RequestHead) -> bool:
    for field in head.fields:
        if field.flags & f.AUTHORIZATION and len(field.value) > 0 and field.value[0] | 32 == _LOWER_N:
            if field.value[:9].lower().startswith(_SCHEMES):
                return True
    return False


class PrivatePools:
    """The pools of one client connection."""

    def __init__(self, split_draw: int) -> None:
        self.split_draw = split_draw
        """Replaces the random choice of a weighted split, so that all steps of a login reach one service."""
        self.closed = False
        self._endpoints: dict[Cluster, Endpoint] = {}
        self._pools: dict[Pool, Pool] = {}

    def endpoint_of(self, cluster: Cluster) -> Endpoint | None:
        """The endpoint that served the client before, if it is still usable."""
        endpoint = self._endpoints.get(cluster)
        return endpoint if endpoint is not None and endpoint.usable and endpoint in cluster.endpoints else None

    def pool_for(self, cluster: Cluster, endpoint: Endpoint, shared: Pool) -> Pool:
        """A pool that dials like `shared`, whose connections never reach another client."""
        self._endpoints[cluster] = endpoint
        pool = self._pools.get(shared)
        if pool is None:
            model = shared.limits
            limits = PoolLimits(model.connections_max, max(model.idle_max, 1), IDLE_S, model.pending_max)
            limits.connect_timeout_s = model.connect_timeout_s
            limits.dns_ttl_s = model.dns_ttl_s
            limits.head_bytes_max = model.head_bytes_max
            pool = self._pools[shared] = Pool(shared.loop, shared.wheel, shared.host, shared.port, limits)
            pool.dialer = shared.dialer
            pool.name = shared.name
            pool.veto = shared.veto
            pool.http1_until = shared.http1_until
            pool.closed = self.closed
            pool.authenticated = True
        return pool

    def close(self) -> None:
        """The client has disconnected."""
        self.closed = True
        for pool in self._pools.values():
            pool.close()
