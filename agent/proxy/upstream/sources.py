"""The sources of a service's endpoints: configuration and DNS, cluster members' announcements, and the shard map."""

import asyncio

from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.endpoint import EndpointSpec
from agent.proxy.upstream.pool import Pool


class Sources:
    """Merges a cluster's endpoints from all sources. The configuration takes precedence for duplicates."""

    def __init__(self, cluster: Cluster, fixed: list[EndpointSpec]) -> None:
        self.cluster = cluster
        self.fixed = fixed
        self.announced: list[EndpointSpec] = []
        self.placed: list[EndpointSpec] = []

    def take_fixed(self, specs: list[EndpointSpec]) -> None:
        """Replace the configured and DNS-resolved endpoints."""
        self.fixed = specs
        self.install()

    def take_announced(self, specs: list[EndpointSpec]) -> None:
        """Replace the endpoints that members announce."""
        self.announced = specs
        self.install()

    def take_placed(self, specs: list[EndpointSpec]) -> None:
        """Replace the shard owners' endpoints."""
        self.placed = specs
        self.install()

    def install(self) -> None:
        """Apply the merged endpoints. In-flight requests to removed endpoints continue."""
        found = {spec.address: spec for spec in (*self.placed, *self.announced)}
        found.update({spec.address: spec for spec in self.fixed})
        for removed in self.cluster.update(list(found.values()), asyncio.get_running_loop().time()):
            if isinstance(removed.pool, Pool):
                removed.pool.close()
