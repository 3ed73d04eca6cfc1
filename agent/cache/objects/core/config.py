"""The `objects:` configuration section."""

from typing import Annotated, Final, Literal

from msgspec import Meta, Struct

from agent.core.units import Duration, Share, Size

DataType = Literal["generic", "user_profile", "ai_persona_state", "session", "static", "derived", "configuration"]
Write = Literal["through", "behind", "aside"]
Coherence = Literal["ttl", "invalidate", "read_your_writes", "linearizable"]
Horizon = Annotated[float, Meta(ge=0.1, extra={"unit": "duration"})]
BEAT_S_MAX: Final = 0.5


class NamespaceConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An object namespace. Unset fields take the defaults of its data type (docs/guides/objects.md)."""

    data_type: DataType = "generic"
    """Selects a preset of defaults for the other fields."""
    ttl: Duration | None = None
    """Default freshness lifetime, if a put specifies none."""
    stale: Duration | None = None
    """How long an expired object may be served while it is being reloaded or cannot be loaded."""
    negative: Duration | None = None
    """How long to cache a loader's not-found result."""
    write: Write | None = None
    """Write policy. ``through`` acknowledges a put after writing to the tiers. ``behind`` acknowledges immediately and writes
    asynchronously. ``aside`` only invalidates, leaving loads to fill the caches."""
    coherence: Coherence | None = None
    """Read consistency. ``ttl``: may be stale until expiry. ``invalidate``: may be stale until the invalidation arrives.
    ``read_your_writes``: reflects the reader's own writes. ``linearizable``: reflects every acknowledged write."""
    quota: Size = 0
    """Memory reserved for this namespace, which is also its limit. With 0, it shares the unreserved memory."""
    compress_above: Size | None = None
    """Larger values are compressed with zstd before being written to the tiers. 0 disables compression."""
    tiers: tuple[Literal["l2", "l3"], ...] | None = None
    """Which configured tiers store these objects."""
    affinity: str | None = None
    """Default placement: empty for all regions, ``local`` for only the writing region, a home region, or several with commas."""
    isolated: bool = True
    """Keep each Kubernetes namespace's objects apart. With false, they are shared with the agents of other Kubernetes namespaces that also
    set it, and with those outside Kubernetes."""


class CoherenceConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Staleness bounds for object reads. See docs/concepts/coherence.md for the formulas."""

    horizon: Horizon = 2.0
    """How long values read from a tier stay fresh in memory after the last heartbeat on its invalidation connection. Bounds the staleness
    of ``invalidate`` and ``read_your_writes``."""
    regions: bool = True
    """Apply other regions' writes to L2. With false, L2 is trusted while L3 is unreachable, but serves replaced and deleted objects until
    they expire."""
    region_horizon: Horizon = 5.0
    """How long L2 is trusted after the last read of the invalidation stream. After that, reads also check L3."""
    gossip: bool = True
    """Also send invalidations by gossip. Without a tier, this is the only invalidation channel."""

    @property
    def beat_s(self) -> float:
        """The heartbeat interval on each tier connection. One lost heartbeat does not exceed either horizon."""
        return min(BEAT_S_MAX, self.horizon / 4, self.region_horizon / 4)


class HotConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Hot-key replication. Every agent caches the hot objects of namespaces it knows, and refreshes them from the tiers."""

    rate: Annotated[float, Meta(gt=0)] = 100.0
    """Fleet-wide reads per second that make a key hot. It stays hot until the rate falls to half of this."""
    copies: Annotated[int, Meta(ge=1, le=16)] = 1
    """Number of Redis keys, and thus Redis Cluster nodes, that share each hot key's reads in ``ttl`` namespaces. A copy lags by up to
    2 s."""


class AheadConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Prefetches objects likely to be read next for the same user, session or entity, from tiers and peers."""

    subject: str = ""
    """Regular expression that extracts the entity ID from a key (its first group, if any). The default matches a UUID or an alphanumeric
    token containing a digit, such as ``u9`` in ``cart:u9``."""
    likely: Share = 0.6
    """Minimum predicted read probability for a prefetch."""
    fetch_price: Duration = 0.0002
    """Minimum expected time saved that justifies a prefetch."""


class ObjectsConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The application object cache, served at ``api.listen`` under /v1/objects."""

    size: Size = 64 * 1024 * 1024
    """In-memory (L1) capacity in bytes, including Python's overhead."""
    policy: Literal["adaptive", "s3fifo", "lru"] = "adaptive"
    """Eviction policy (docs/guides/caching.md). ``adaptive`` also considers load time."""
    coherence: CoherenceConfig = CoherenceConfig()
    value_bytes_max: Size = 1024 * 1024
    """Maximum value size. Larger values get 413."""
    namespaces: dict[str, NamespaceConfig] = {}
    default: NamespaceConfig = NamespaceConfig()
    """Settings for unconfigured namespaces."""
    strict: bool = False
    """Reject unconfigured namespaces with 404."""
    behind_bytes_max: Size = 32 * 1024 * 1024
    """Maximum bytes in the write-behind queue. Beyond that, or 10,000 values, further writes wait for their tiers."""
    behind_delay: Duration = 0.05
    """How long write-behind waits to coalesce writes to a key. This delay plus the tier's write latency is the data-loss window if the
    agent is killed."""
    hot: HotConfig = HotConfig()
    ahead: AheadConfig | None = None
    """Object prefetching (docs/guides/prefetch.md). Disabled if unset."""
