"""Settings of the data path as a whole: where it listens and what it does with requests that no service claims."""

from typing import Literal

from msgspec import Struct

from agent.core.routing.config import HealthCheck, TrafficPolicy
from agent.core.units import Address, Positive, Share


class ListenerTls(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """TLS termination. Files are PEM, and are reloaded when they change."""

    certificate: str
    """The server certificate and its chain."""
    key: str = ""
    """Default: the key in the certificate's file."""
    authorities: str = ""
    """If set, clients must present a certificate from one of these CAs."""


class Listen(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Where the agent listens. Changing any of these needs a restart."""

    egress: Address | tuple[Address, ...] | None = "127.0.0.1:15001"
    """The application's way out to services."""
    ingress: Address | tuple[Address, ...] | None = None
    """Peers' way in to the local application (`application`). There are no tunnels (CONNECT) here."""
    transparent: Address | tuple[Address, ...] | None = None
    """Connections redirected here by iptables or nftables; where no service claims the Host, the original destination
    decides (SO_ORIGINAL_DST)."""
    tcp: dict[str, Address] = {}
    """Local addresses by service name. Connections are relayed to the service's endpoints without being parsed."""
    tls: ListenerTls | None = None
    """Terminate TLS on `ingress`."""
    admin: Address = "127.0.0.1:15020"
    """Health, metrics, status and purging, for operators."""
    health: Address | tuple[Address, ...] | None = None
    """Health and metrics alone, for those that come from elsewhere and must not change anything: the kubelet, Prometheus."""
    reuse_port: bool = True
    """SO_REUSEPORT, so that a new process can take over beside the old one."""
    backlog: Positive = 4096


class Egress(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What happens to requests that no service claims."""

    unmatched: Literal["reject", "pass"] = "reject"
    """``reject`` answers 404; ``pass`` dials the authority that the request names (or the original destination).
    What comes by `listen.ingress` is never passed on to others than the application."""
    passthrough: TrafficPolicy = TrafficPolicy()
    """Policy for the requests that are passed on."""
    pin_connections: bool = True
    """Give each client connection its own passthrough connections, so that a ClusterIP balances as it does without the agent."""


class AccessLog(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """One JSON line a request, written off the data path."""

    path: str = ""
    """A file, or ``-`` for standard output. Empty: no access log."""
    sample: Share = 1.0
    """Share of requests that are logged; errors (5xx or made by the agent) are always logged."""
    query: bool = False
    """Log query values. By default they are masked, because they often hold tokens."""
    queue_max: Positive = 10_000
    """Lines that may wait to be written; more are dropped and counted."""


class Announcement(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A service that the local application offers: the other members' agents send requests to it while it is healthy."""

    service: str
    """Name of the service as the other members' configurations have it, under `services`, with `discovered: true`."""
    address: Address
    """Where they reach it: an IP address and a port of this pod, or of this agent's ingress."""
    weight: Positive = 1
    """Its share of the requests, in proportion; at most 1,000."""
    zone: str = ""
    """`agent.zone` where empty."""
    tags: dict[str, str] = {}
    """Shown to people and to plugins; at most 16."""
    health: HealthCheck = HealthCheck()
    """How it is checked; where neither `path` nor `tcp` is set, by a connection. The first success is enough to announce it."""
