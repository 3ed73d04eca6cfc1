"""Whether a request to a claimed host is meant for the service or for another port of that host."""

from agent.core.host_port import host_and_port
from agent.proxy.routing.cluster import Cluster
from agent.proxy.routing.config import Service
from agent.proxy.routing.table import RouteTable, RouteTarget


def is_other_port(authority: str, target: RouteTarget, table: RouteTable, clusters: dict[str, Cluster], *, is_tunnel: bool = True) -> bool:
    """True if neither the configuration nor an endpoint relates the port of `authority` to the route."""
    _, port = host_and_port(authority)
    if port == 80 or target.direct is not None or target.redirect is not None:
        return False
    routes = table.services[target.service]
    if not is_tunnel and "*" in routes.service.hosts:
        return False
    if not is_tunnel and any(_reaches_sidecars(clusters[name].service) for name in target.destinations):
        return False
    ports = {endpoint.port for name in target.destinations for endpoint in clusters[name].endpoints}
    if port in ports or authority in (host.lower() for host in routes.service.hosts):
        return False
    for route, (matcher, candidate) in zip(routes.service.routes, routes.routes, strict=True):
        if candidate is target and ((is_tunnel and route.match.methods) or authority in matcher.hosts):
            return False
    if port == 443 and any(known % 1000 == 443 for known in ports):
        return False  # the default HTTPS port in front of 8443 or similar
    return bool(ports)


def _reaches_sidecars(service: Service) -> bool:
    """Such endpoints have their agents' ports, which say nothing about the port that the application's callers use."""
    return service.discovered or service.shards is not None
