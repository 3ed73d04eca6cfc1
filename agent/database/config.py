"""The `database` section."""

from msgspec import Struct

from agent.core.units import Duration, Positive


class DatabaseTable(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """How a table is distributed, from its creation or from `pilotfish database distribute`."""

    key: str = ""
    """The shard key: an integer, text or UUID column."""
    reference: bool = False
    """Keep a full copy on every shard."""


class DatabaseReplica(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A streaming replica of a shard. The router follows it if it is promoted."""

    url: str
    """The replica's ``postgresql://`` URL."""
    region: str = ""
    """Only agents in this region read from it; all agents if empty."""
    zone: str = ""
    """Agents in this zone prefer it."""


class DatabaseTls(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Requires TLS from clients. Renewed files apply to new connections."""

    certificate: str
    """Path of the PEM certificate chain."""
    key: str
    """Path of the PEM private key."""


class DatabaseRebalance(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Automatic moves away from shards whose load exceeds the mean by more than a quarter."""

    apply: bool = False
    """If false, moves are only proposed."""
    interval: Duration = 3600.0
    """Minimum time between rounds."""
    buckets_max: Positive = 4
    """Buckets that one round may move."""
    rate_min: Positive = 100
    """Statements per second, over all routers, below which nothing moves."""


class DatabaseConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A PostgreSQL endpoint that routes statements to shards."""

    listen: str = "127.0.0.1:15432"
    """An address other than loopback needs `tls`."""
    shards: dict[str, str]
    """Shard name to `postgresql://` URL. At `init`, the first becomes the home shard, which holds the unsharded tables."""
    password: str = ""
    """For URLs without one. The default is `PGPASSWORD`."""
    password_file: str = ""
    """A file with that password or a login token, which is read again for each new server connection. It replaces `password`."""
    tables: dict[str, DatabaseTable] = {}
    """Tables not listed are unsharded."""
    replicas: dict[str, tuple[DatabaseReplica, ...]] = {}
    """By shard. A session reads from them after `SET pilotfish.max_lag`."""
    tls: DatabaseTls | None = None
    pool_size: Positive = 10
    """Transactions that may start concurrently, per shard and user."""
    clients_max: Positive = 1000
    """Client connections."""
    connect_timeout: Duration = 3.0
    """Per host of a shard."""
    queue_timeout: Duration = 30.0
    """How long a statement waits for a pooled connection."""
    idle_timeout: Duration = 10.0
    """How long an unused server connection stays open."""
    deadlock_timeout: Duration = 5.0
    """How long a transaction that writes or locks on several shards waits for a lock, plus up to half again."""
    fence_timeout: Duration = 30.0
    """How long a move waits for an open transaction or an unresponsive router before it ends their server connections."""
    rebalance: DatabaseRebalance = DatabaseRebalance()

    def shard_keys(self) -> dict[str, str]:
        """The distributed tables. The key of a reference table is empty."""
        return {name: table.key for name, table in self.tables.items() if table.key or table.reference}
