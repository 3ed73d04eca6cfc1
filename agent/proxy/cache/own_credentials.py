"""Keeps apart the responses of agents that share a cache, but present different credentials to the upstream.

Such credentials are not in the client's request: the agent's mTLS identity, its client certificate, and the keys that a route sets.
"""

from agent.cache.http.config import CachePolicy
from agent.cache.http.credentials import digest_of
from agent.core.http.fields import CREDENTIAL
from agent.proxy.routing.config import EndpointConfig, Service
from agent.proxy.routing.table import RouteTarget
from agent.proxy.upstream.dialer import Connector


def own_key_suffix(cache: CachePolicy, target: RouteTarget, service: Service, connector: Connector) -> bytes | None:
    """Return the cache key's suffix for a route, or None while the agent does not know its identity yet."""
    if cache.public:
        return b""
    secrets = _presented(target, service, connector) if cache.tiers else []
    if secrets is None:
        return None
    # What was stored while a cookie did not count must not outlast that setting, or reach an agent without it.
    secrets.extend(name.encode() for name in sorted(cache.session_cookies))
    return b"\x00" + digest_of(b"\n".join(secrets)) if secrets else b""


def _presented(target: RouteTarget, service: Service, connector: Connector) -> list[bytes] | None:
    edits = target.request_edits
    secrets = [field.line for field in edits.written() if field.flags & CREDENTIAL] if edits is not None else []
    if service.tls is not None and service.tls.certificate:
        secrets.append(service.tls.certificate.encode())
    if _may_use_mtls(service, connector):
        if connector.workload is None:
            return None
        secrets.append(connector.workload.identity.encode())
    return secrets


def _may_use_mtls(service: Service, connector: Connector) -> bool:
    if service.identity or connector.route is not None:
        return True
    return any(isinstance(endpoint, EndpointConfig) and endpoint.identity for endpoint in service.endpoints)
