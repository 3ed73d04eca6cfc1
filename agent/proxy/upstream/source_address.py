"""Keeps an application from trusting a remote peer's forwarding headers only because the agent delivers them over loopback.

Servers such as uvicorn and gunicorn trust those headers from 127.0.0.1 alone. A request whose headers the agent cannot vouch for therefore
reaches the application from the host's own network address, and the application's rule for that network decides, as it would for the peer.
"""

from typing import Final

from agent.cache.http.rules import site_fields
from agent.core.http import fields as f
from agent.core.http.head import RequestHead
from agent.core.security import on_loopback
from agent.proxy.datapath import RoutePolicy
from agent.proxy.http.gateways import gateway_chain, is_local, may_be_gateway
from agent.proxy.listener_context import INGRESS
from agent.proxy.reply import Downstream

_FALLBACK: Final = "127.0.0.6"
"""For a connection without an IPv4 address of this host. Istio uses it too."""


def is_last_hop(connection: Downstream, policy: RoutePolicy) -> bool:
    """Whether the request goes to the application, and that can tell a remote peer's claims from a local proxy's."""
    if connection.listener_context.kind != INGRESS:
        return False
    if is_local(connection.client):
        return True
    return all(endpoint.port != 0 and endpoint.host != "::1" for endpoint in policy.cluster.endpoints)


def source_address(connection: Downstream, head: RequestHead) -> str:
    """Return the address from which to connect to an application on loopback, or "" for the default."""
    if not head.flags & f.SITE or connection.listener_context.kind != INGRESS:
        return ""
    peer, policy = connection.client, connection.path.headers
    if is_local(peer) or policy.forwarded == "off" or not may_be_gateway(peer, policy):
        return ""
    if not gateway_chain(head, peer, policy) and not site_fields(head):
        return ""
    name = None if connection.transport.is_closing() else connection.transport.get_extra_info("sockname")
    host = str(name[0]).removeprefix("::ffff:") if isinstance(name, tuple) else ""
    return host if host and ":" not in host and not on_loopback(host) else _FALLBACK
