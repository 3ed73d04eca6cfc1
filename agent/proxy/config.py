"""Data path settings: listeners, and the handling of requests that match no service."""

from typing import Any, Literal

from msgspec import Struct

from agent.core.units import Address, Duration, Positive, Share
from agent.proxy.routing.config import HealthCheck, TrafficPolicy


class ListenerTls(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """TLS termination. Files are PEM, and are reloaded when they change."""

    certificate: str
    """The server certificate and its chain."""
    key: str = ""
    """Default: the key in the certificate's file."""
    authorities: str = ""
    """If set, clients must present a certificate from one of these CAs."""


class Listen(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Listen addresses. Changes require a restart."""

    egress: Address | tuple[Address, ...] | None = "127.0.0.1:15001"
    """Listener for the application's outbound requests."""
    ingress: Address | tuple[Address, ...] | None = None
    """Listener for inbound requests to ``application``. CONNECT is not allowed here."""
    transparent: Address | tuple[Address, ...] | None = None
    """Listener for connections redirected by iptables or nftables. If no service matches the Host, the original destination
    (SO_ORIGINAL_DST) is used."""
    tcp: dict[str, Address] = {}
    """Local addresses by service name. Connections are relayed to the service's endpoints without being parsed."""
    tls: ListenerTls | None = None
    """Terminate TLS on `ingress`."""
    admin: Address = "127.0.0.1:15020"
    """Health, metrics, status and purging, for operators."""
    health: Address | tuple[Address, ...] | None = None
    """Read-only listener with only health and metrics, for the kubelet and Prometheus."""
    reuse_port: bool = True
    """Set SO_REUSEPORT, so that a new process can start listening before the old one exits."""


class Egress(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Handling of requests that match no service."""

    unmatched: Literal["reject", "pass"] = "reject"
    """``reject`` returns 404. ``pass`` connects to the request's authority or original destination. Requests on ``listen.ingress`` only
    ever go to the application."""
    passthrough: TrafficPolicy = TrafficPolicy()
    """Policy for the requests that are passed on."""
    pin_connections: bool = True
    """Give each client connection its own passthrough connections, so that a ClusterIP balances as it does without the agent."""


class AccessLog(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One JSON line per request, written off the request path."""

    path: str = ""
    """A file, or ``-`` for standard output. Empty: no access log."""
    sample: Share = 1.0
    """Fraction of requests logged. Failed requests and agent-generated errors are always logged."""
    query: bool = False
    """Show query values in the access log, `why` records and cache listing. By default they are masked, because they often hold tokens."""


class Announcement(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A local service announced to the cluster. Other agents send it requests while it is healthy."""

    service: str
    """The name that other members configure under ``services`` with ``discovered: true``."""
    address: Address
    """IP address and port of this pod, or of this agent's ingress listener."""
    weight: Positive = 1
    """Relative load-balancing weight, at most 1,000."""
    tags: dict[str, str] = {}
    """Up to 16 tags, visible to operators and plugins."""
    health: HealthCheck = HealthCheck()
    """Health check; a TCP check if neither ``path`` nor ``tcp`` is set. The service is announced after the first success."""


class PluginConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One plugin to load."""

    name: str
    """Entry point in the group ``pilotfish.plugins``, or a name for the plugin at `path`."""
    path: str = ""
    """Python file or package directory, optionally followed by ``:Class``. Relative to the configuration file's directory."""
    config: dict[str, Any] = {}
    """Checked against the plugin's own typed configuration."""
    required: bool | None = None
    """If true, a fault fails that request and the plugin is never disabled. If false, the request continues without the hook's result.
    By default a plugin is required, unless its hooks only observe or its class sets ``required = False``."""
    budget: Duration = 0.005
    """Time for which a hook may block the agent. A slower call counts as a fault, but its result is used."""
    timeout: Duration = 5.0
    """Time limit for ``on_prompt`` or an ``async`` ``on_request``, after which the request fails with 504. An upload does not count."""
    faults_max: Positive = 10
    """Number of faults that disables a plugin that is not required. Every 100 calls without a fault cancel one."""
