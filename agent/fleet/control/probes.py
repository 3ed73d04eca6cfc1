"""Checks a service's endpoints once, outside its periodic health checks."""

import asyncio
from typing import Final

from agent.proxy.datapath import DataPath
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import HealthCheck
from agent.proxy.upstream.health import probe

CONNECT_ONLY: Final = HealthCheck(tcp=True)
PROBED_MAX: Final = 8


async def any_passes(path: DataPath, cluster: Cluster, check: HealthCheck = CONNECT_ONLY) -> bool:
    """Return whether any of the first few endpoints passes the check, among those not known to be unhealthy."""
    endpoints = [endpoint for endpoint in cluster.endpoints if endpoint.healthy][:PROBED_MAX]
    is_http2 = cluster.service.protocol == "http2"
    probes = (probe(endpoint, check, is_http2, path.connector.dialer(cluster, endpoint)) for endpoint in endpoints)
    return any(await asyncio.gather(*probes))
