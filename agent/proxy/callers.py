"""Identifies a request's caller by its address."""

from agent.proxy.datapath import RoutePolicy
from agent.proxy.destination import Destination, Origin
from agent.proxy.exchange import Exchange
from agent.proxy.http.gateways import is_local
from agent.proxy.plugins.changes import Decision


def is_from_pod(exchange: Exchange) -> bool:
    """Return whether the client is on this host, or its connection was intercepted on its way out."""
    original = exchange.connection.original_destination
    is_intercepted = original is not None and original not in exchange.listener_context.own_addresses
    return is_intercepted or is_local(exchange.connection.client)


def caller_of(exchange: Exchange) -> bytes:
    """Return the client's address, or the agent ID for the local application.

    The loopback address is the same on every host, so it would make the whole fleet a single caller.
    """
    client = exchange.connection.client
    return exchange.path.agent_id.encode() if is_local(client) else client


def first_destination(exchange: Exchange, policy: RoutePolicy, decision: Decision | None = None) -> Destination:
    """Return the destination that the caller addressed, from which the request can move."""
    connection = exchange.connection
    origin = Origin(exchange.path, decision or Decision(exchange.head), connection.client, caller_of(exchange))
    origin.record = exchange.record
    if connection.private is not None:
        origin.pinned_draw = connection.private.split_draw
    return Destination(origin, policy)
