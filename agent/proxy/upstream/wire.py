"""Serializes the upstream request head from a memoized prefix and per-request headers."""

from typing import Final

from agent.core.http import fields as f
from agent.core.http.fields import Field
from agent.core.security import on_loopback
from agent.proxy.callers import is_from_pod
from agent.proxy.datapath import RoutePolicy
from agent.proxy.exchange import Exchange
from agent.proxy.http.config import HeaderPolicy
from agent.proxy.http.forwarding import request_prefix
from agent.proxy.http.trace import has_trace
from agent.proxy.listener_context import INGRESS
from agent.proxy.routing.deadline import deadline_lines
from agent.proxy.upstream.source_address import is_last_hop

_NO_FIELDS: Final[list[Field]] = []
_NO_NAMES: Final[frozenset[bytes]] = frozenset()
_UNCHANGED: Final = HeaderPolicy(via="", forwarded="off")


def upstream_wire(exchange: Exchange, policy: RoutePolicy, extra: list[Field], strip_conditionals: bool) -> bytes:
    """Return the request line, headers and terminating empty line.

    `extra` holds a stored response's validators. `strip_conditionals` omits the client's conditional headers, which are evaluated against
    the revalidated entry instead.
    """
    head = exchange.head
    if head.method == b"CONNECT":
        return b""
    path = exchange.path
    plan = exchange.plan
    destination = exchange.destination
    is_edited = destination is not None and destination.decision.is_edited
    special = strip_conditionals or is_edited or exchange.rewritten is not None
    if special or policy.host:
        prefix = _prefix(exchange, policy, strip_conditionals=strip_conditionals, host=policy.host)
    elif head.prefix and head.prefix_client == exchange.connection.client and head.memo is plan:
        prefix = head.prefix
    else:
        prefix = _prefix(exchange, policy, strip_conditionals=False)
        if head.memo is plan and head.authority:
            head.prefix = prefix
            head.prefix_client = exchange.connection.client
    flags = head.flags
    tail = b""
    policy_headers = path.headers
    if policy_headers.request_id and not flags & f.REQUEST_ID:
        if not exchange.request_id:
            exchange.request_id = path.request_id()
        tail = b"X-Request-Id: " + exchange.request_id + b"\r\n"
    record = exchange.record
    if record is not None and record.trace is not None:
        prefix = record.trace.into(prefix)
    elif policy_headers.trace_sample > 0.0 and not has_trace(head):
        if path.random_u32() < policy_headers.trace_sample * 4294967296.0:
            tail += b"traceparent: " + path.trace_parent() + b"\r\n"
    if exchange.deadline > 0.0:
        tail += deadline_lines(head, exchange.deadline - path.now)
    for field in extra:
        tail += field.line + b"\r\n"
    return prefix + tail + b"\r\n"


def _prefix(exchange: Exchange, policy: RoutePolicy, *, strip_conditionals: bool, host: bytes = b"") -> bytes:
    target = exchange.plan.target
    edits = target.request_edits if target is not None else None
    rewritten = exchange.rewritten
    authority = rewritten[1] if rewritten is not None else exchange.head.authority
    if authority == exchange.head.authority:
        authority = host or exchange.head.host or authority
    peer = exchange.connection.peer
    destination = exchange.destination
    return request_prefix(
        exchange.head if destination is None else destination.sent_head(exchange.head),
        _UNCHANGED if policy.relays else exchange.path.headers,
        rewritten[0] if rewritten is not None else exchange.head.target,
        authority if authority else _connected_to(exchange),
        exchange.connection.client,
        edits,
        _NO_FIELDS if destination is None else destination.plugin_fields(),
        strip_conditionals=strip_conditionals,
        removed=_NO_NAMES if destination is None else destination.decision.removed,
        https=peer is not None and peer.https,
        keeps_path_variables=exchange.head.flags & f.PROXY_ONLY != 0 and _could_call_directly(exchange),
        is_last_hop=exchange.head.flags & f.FORWARDED != 0 and is_last_hop(exchange.connection, policy),
    )


def _could_call_directly(exchange: Exchange) -> bool:
    """Whether the server sees the client's own address, and no access rule depends on the path."""
    policy = exchange.policy
    if policy is None or exchange.listener_context.kind == INGRESS or exchange.path.plugins.header_owners:
        return False
    endpoints = policy.cluster.endpoints
    is_remote = len(endpoints) > 0 and not any(endpoint.port == 0 or on_loopback(endpoint.host) for endpoint in endpoints)
    return is_remote and is_from_pod(exchange)


def _connected_to(exchange: Exchange) -> bytes:
    """Return the address that the client connected to, as the authority of an HTTP/1.0 request without one.

    Some servers reject an empty Host. See RFC 9112 section 3.3.
    """
    address = exchange.connection.original_destination
    if address is None:
        transport = exchange.connection.transport
        name = None if transport.is_closing() else transport.get_extra_info("sockname")
        if not isinstance(name, tuple) or len(name) < 2:
            return b"localhost"  # a Unix socket, or a client that has left
        address = (str(name[0]), int(name[1]))
    host, port = address
    return (f"[{host}]:{port}" if ":" in host else f"{host}:{port}").encode("ascii", "replace")
