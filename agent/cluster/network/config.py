"""Settings for routing and QoS between regions."""

from typing import Final

from msgspec import Struct

from agent.core.security import PeerTls
from agent.core.units import Duration, Positive, Size


class TrafficClass(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How a kind of traffic shares each link. Use the same classes on every gateway."""

    weight: Positive = 1
    """Its share of a saturated link, relative to the other busy classes."""
    bandwidth: Size = 0
    """Most bytes per second sent on each link. 0: unlimited."""
    transfer_size: Size = 1024
    """Paths are ranked by the time to transfer this much. Small values favour latency, and large ones throughput."""


DEFAULT_CLASS: Final = "interactive"
BUILT_IN_CLASSES: Final = {
    DEFAULT_CLASS: TrafficClass(weight=16),
    "replication": TrafficClass(weight=4, transfer_size=16 * 1024),
    "bulk": TrafficClass(weight=1, transfer_size=1024 * 1024),
}


class RemoteGateway(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Another region's gateway."""

    address: str
    """Where its `network.bind` is reached, as `host:port`."""
    bandwidth: Size = 0
    """Most bytes per second sent to it. Set about 85% of the link's capacity, so that queues form in the gateway. 0: unlimited."""
    identity: str = ""
    """Its SPIFFE ID or path. The link then uses mTLS with this agent's `identity`, and falls back only to `network.keys` or
    `network.keyring_file`, if set."""


class NetworkExport(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A server in this region that tunnels may reach."""

    address: str
    """Its `host:port`."""
    regions: tuple[str, ...] = ()
    """The only other regions that may call it or relay its traffic. Empty: all."""


class NetworkTunnel(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A local port that leads to another region's export."""

    listen: str
    """The `host:port` that clients in this region connect to. It does not authenticate them."""
    region: str
    """The destination region."""
    export: str = ""
    """The export's name. Empty: the tunnel's name."""
    via: tuple[str, ...] = ()
    """Regions that may relay its traffic. Empty: only the direct path."""
    traffic_class: str = DEFAULT_CLASS
    """Applies in both directions."""
    redirected: bool = False
    """Serve agents' `redirects` instead of applications. Their collections' `regions` then narrow `via`."""


class NetworkConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Routing and QoS between regions. Changes to `bind`, `keyring_file` and `tls` need a restart."""

    bind: str = ""
    """The `host:port` that other gateways connect to. Empty: this agent is not a gateway, and only uses `redirects`."""
    keys: tuple[str, ...] = ()
    """Shared keys of 16, 24 or 32 bytes in base64, the preferred one first. By default, the credentials of `cluster` apply."""
    keyring_file: str = ""
    """A JSON list of such keys, in place of `keys`. It is reloaded when it changes."""
    tls: PeerTls | None = None
    """mTLS in place of keys."""
    gateways: dict[str, RemoteGateway] = {}
    """By region. An entry for this agent's own region is ignored."""
    exports: dict[str, NetworkExport] = {}
    tunnels: dict[str, NetworkTunnel] = {}
    classes: dict[str, TrafficClass] = {}
    """Adds to or replaces the classes `interactive`, `replication` and `bulk`."""
    redirects: dict[str, str] = {}
    """Maps the advertised `ip:port` of a document or consensus replica to the `redirected` tunnel to dial first."""
    unready_timeout: Duration = 30.0
    """Longest time for which `/readyz` fails after every tunnel has lost its path. Set 0, for no limit, only if other gateways can reach
    `bind` while this one is not ready."""
