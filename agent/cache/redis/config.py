"""The `tiers:` configuration section."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from agent.core.units import Address, Count, Duration


class TierTls(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """TLS to Redis and the Sentinels. New connections use the latest files."""

    authorities: str = ""
    """PEM file with trusted CA certificates. Defaults to the system trust store."""
    certificate: str = ""
    """PEM file with the client certificate and its chain, if Redis requires one."""
    key: str = ""
    """PEM file with the private key."""
    server_name: str = ""
    """Name expected in server certificates. Defaults to the host being connected to."""


class TierConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A Redis cache tier. Changes require a restart."""

    nodes: tuple[Address, ...]
    """The server, some Sentinels or some cluster nodes, as `host:port` or `redis[s]://user:password@host:port/database`."""
    mode: Literal["standalone", "sentinel", "cluster"] = "standalone"
    """How Redis is deployed: one server, behind Sentinels, or as Redis Cluster."""
    master: str = ""
    """The primary's name in Sentinel."""
    prefix: str = "pf"
    """Key prefix. Agents with the same prefix share cached data."""
    username: str = ""
    """ACL user. Defaults to Redis's ``default`` user."""
    password: str = ""
    """Used if `password_file` is not set."""
    password_file: str = ""
    """Password file, which is read again, so that rotation needs no restart. If empty, no password is sent."""
    url_file: str = ""
    """A file with a `redis[s]://` URL, which is read again. Its user and password replace `username` and `password`."""
    sentinel_username: str = ""
    """ACL user on the Sentinels; `default` if empty."""
    sentinel_password_file: str = ""
    """A file with the Sentinels' password. Without it, Sentinels that require one get the servers' user and password."""
    tls: TierTls | None = None
    """If unset, connections use plain TCP."""
    database: Count = 0
    """Database number. Redis Cluster supports only 0."""
    timeout: Duration = 0.05
    """Call timeout, including redirections; in ``l3`` the default is 1 s. On timeout the agent continues without the tier. Above 400 ms,
    the breaker may take more than a second to open."""
    connect_timeout: Duration = 0.5
    """Connection timeout, including TLS and authentication; in ``l3`` the default is 3 s."""
    refresh: Annotated[float, Meta(gt=0, extra={"unit": "duration"})] = 10.0
    """Topology refresh interval for Sentinel and Redis Cluster. Signs of a change trigger an immediate refresh."""


class TierRebalance(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """On a coordinator: the leader inspects each tier whose ``mode`` is ``cluster``, and plans slot moves."""

    apply: bool = False
    """Make the moves. Otherwise they are only proposed."""
    interval: Annotated[float, Meta(ge=1, extra={"unit": "duration"})] = 600.0
    """Time between inspections."""


class TiersConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Redis tiers behind the in-memory cache. Changes require a restart."""

    l2: TierConfig | None = None
    """The regional tier. If unset, agents use their own memory and their peers."""
    l3: TierConfig | None = None
    """The tier behind L2: global, or in another region."""
    rebalance: TierRebalance | None = None
