"""Settings under `cluster:`. An agent without a cluster loads only this module and `validate`."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from agent.core.security import PeerTls
from agent.core.units import Address, Duration

Port = Annotated[int, Meta(ge=1, le=65535)]


class ClusterDiscovery(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Sources of member addresses in addition to ``seeds``. Each source is polled periodically."""

    dns: tuple[str, ...] = ()
    """DNS names whose A and AAAA records are members, such as a headless Service."""
    srv: tuple[str, ...] = ()
    """Names of SRV records, such as `_pilotfish._tcp.example`."""
    file: str = ""
    """A file with one address per line, reloaded when it changes."""
    mdns: bool = False
    """Discover members with the same cluster name on the local link (IPv4 mDNS)."""
    port: Port = 7946
    """Port for discovered addresses that have none."""


class ClusterWan(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Makes this agent a gateway, which connects its region to other regions' gateways using the cluster's keys and certificates."""

    bind: Address = "0.0.0.0:7947"
    """Listen address for UDP and TCP."""
    advertise: str = ""
    """Address advertised to other regions' gateways, in the format of ``cluster.advertise``."""
    seeds: tuple[str, ...] = ()
    """``host:port`` of gateways to join, in any region."""
    preset: Literal["lan", "wan", "local"] = "wan"
    """Timing preset."""


class ClusterWarm(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Cache warming: the agent fetches its peers' most requested entries, up to 16 MiB, before it reports ready."""

    enabled: bool = True
    """If false, the agent starts with an empty cache."""
    timeout: Duration = 3.0
    """Maximum warming time. The agent then reports ready regardless."""


class ClusterPeers(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Peer cache: agents in a region check each other's caches before remote tiers, and collapse concurrent fills. Secured by the cluster's
    keys or certificates. Changes require a restart."""

    bind: Address = "0.0.0.0:7949"
    """TCP listen address for other agents."""
    advertise: str = ""
    """Address advertised to peers, in the format of ``cluster.advertise``. Defaults to the cluster's advertised host with this port."""
    timeout: Duration = 0.1
    """Timeout for a peer's response."""
    lease: Duration = 10.0
    """Fill lease duration. When it expires, another agent may load the entry."""
    warm: ClusterWarm = ClusterWarm()


class ClusterConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Membership and gossip. Changes require a restart, except to ``keys``, ``tags`` and ``keep_endpoints``."""

    bind: Address = "0.0.0.0:7946"
    """Listen address for UDP and TCP."""
    advertise: str = ""
    """Address advertised to peers: ``host`` or ``host:port``. Defaults to ``bind``, or the local address used to reach the seeds."""
    name: str = ""
    """Cluster name. Messages from other clusters are ignored."""
    preset: Literal["lan", "wan", "local"] = "lan"
    """Timing preset for one region, several regions or one machine."""
    seeds: tuple[str, ...] = ()
    """``host:port`` of members to join, in any order. May include this agent. Joining is retried until it succeeds."""
    discovery: ClusterDiscovery = ClusterDiscovery()
    join_before_ready: bool = False
    """Report ready only after meeting another member. For an agent that serves only other members. Losing them later has no effect."""
    keys: tuple[str, ...] = ()
    """Base64 encryption keys of 16, 24 or 32 bytes. The first encrypts; all decrypt."""
    keyring_file: str = ""
    """Alternative to ``keys``: a JSON list of keys in Serf's format, reloaded when the file changes."""
    plaintext: bool = False
    """Run without keys. Anyone who can reach the port can read and forge messages."""
    tags: dict[str, str] = {}
    """Metadata published to other members, in addition to region, zone and versions."""
    tls: PeerTls | None = None
    """mTLS for streams between members. UDP packets still use the keys."""
    wan: ClusterWan | None = None
    """Makes this agent a gateway between its region and others."""
    peers: ClusterPeers | None = None
    """Peer cache. Disabled if unset."""
    keep_endpoints: Duration = 300.0
    """How long to keep failed members' endpoints while no peer is alive."""
