"""The `objects:` configuration section."""

from typing import Annotated, Literal

from msgspec import Meta, Struct

from agent.core.units import Count, Duration, Positive, Share, Size

DataType = Literal["generic", "user_profile", "ai_persona_state", "session", "static", "derived", "configuration"]
Write = Literal["through", "behind", "aside"]
Coherence = Literal["ttl", "invalidate", "read_your_writes", "linearizable"]


class NamespaceConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A namespace of objects. What is not said here is as its data type says (docs/guides/objects.md has the table)."""

    data_type: DataType = "generic"
    """What the objects are: sets of defaults for all below."""
    ttl: Duration | None = None
    """How long an object counts as fresh, where a put does not say."""
    stale: Duration | None = None
    """How long after that it may still be answered with while somebody loads it anew, or while nobody can."""
    negative: Duration | None = None
    """How long it is remembered that there is no such object, where a loader found none."""
    write: Write | None = None
    """Whether a put is answered when the tiers have it (``through``), at once and the tiers are told soon after (``behind``), or whether
    it only takes away what the caches hold, and loads fill them (``aside``)."""
    coherence: Coherence | None = None
    """How old a read may be: until the TTL is over (``ttl``), until a write is heard of (``invalidate``), never older than the reader's
    own writes (``read_your_writes``), never older than any write that was answered before it (``linearizable``)."""
    quota: Size = 0
    """Bytes of the agent's memory that are set apart for this namespace: it uses no more, and no other uses them. 0: it shares the rest
    with the others."""
    compress_above: Size | None = None
    """Values greater than this are compressed (zstd) on their way to the tiers. 0: none are."""
    tiers: tuple[Literal["l2", "l3"], ...] | None = None
    """Which of the tiers that are configured hold these objects."""
    affinity: str | None = None
    """Where an object belongs, where a put does not say: empty, everywhere; ``local``, in the region that wrote it and nowhere else; or
    the name of its home region."""
    weight: float | None = None
    """How much it costs to lose one, against others of its size; for eviction."""


class CoherenceConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """What bounds how far behind a read can be (docs/concepts/coherence.md has the formulas)."""

    horizon: Duration = 2.0
    """What was read from a tier counts as fresh in the agent's memory for so long after the last sign that the tier's changes still come
    through: `invalidate` and `read_your_writes` are never further behind than this."""
    beat: Duration = 0.5
    """How often each connection to a tier is asked for such a sign. Less than half of `horizon` survives one that is lost."""
    regions: bool = False
    """Whether other regions write to the same L3: their writes are then read from its stream, and ours are put there."""
    region_horizon: Duration = 5.0
    """What L2 has counts as fresh for so long after the last look at that stream; beyond it L3 is asked as well."""
    stream_entries: Positive = 100_000
    """About so many entries are kept in the stream. A region that was away for longer than they last takes all that regions share out of
    its L2."""
    gossip: bool = True
    """Whether writes are told to the other agents by gossip too: the only way where there is no tier, the second one where there is."""


class HotConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Objects that the whole fleet asks for. Every agent holds those of the namespaces that it knows, and renews them from the tiers."""

    rate: Annotated[float, Meta(gt=0)] = 100.0
    """Reads a second, in the fleet, that make a key hot; it stays so until there are half as many."""
    keys: Count = 64
    """So many keys may be hot at once. 0: none is treated so."""
    renew: Duration = 2.0
    """A hot object that no tier tells changes of is fetched again about so often, at moments that differ from agent to agent."""
    copies: Annotated[int, Meta(ge=1, le=16)] = 1
    """Over so many keys, and so nodes of a Redis Cluster, each hot key's readers are spread, in namespaces whose coherence is ``ttl``. A
    copy is up to `renew` older than its original."""


class AheadConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Take into the agent's memory what is likely to be read next about the same user, session or thing, from the tiers and from peers."""

    subject: str = ""
    """A regular expression for the part of a key that says whom it is about (its first group, where it has one). Empty: a UUID, or letters
    and digits with a digit among them: the ``u9`` of ``cart:u9``."""
    likely: Share = 0.6
    """What is less likely than this to be read soon is not fetched."""
    fetch_price: Duration = 0.0002
    """What a fetch has to save a reader, on the average, to be worth it; and…"""
    mib_price: Duration = 0.01
    """…what each MiB of it has to save more."""
    fetches: Annotated[float, Meta(ge=0)] = 500.0
    """Fetches a second, at most."""
    bytes: Size = 16 * 1024 * 1024
    """Octets a second of what is fetched, at most."""
    at_once: Count = 32
    """Fetches under way at a time."""
    keep: Duration = 30.0
    """What nobody read within this was fetched in vain; and who was not read about for so long begins anew."""


class ObjectsConfig(Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The cache of the application's own objects, at `api.listen` under /v1/objects."""

    size: Size = 64 * 1024 * 1024
    """Bytes of the agent's memory for objects (L1), counted with Python's overhead."""
    policy: Literal["adaptive", "s3fifo", "wtinylfu", "lru", "sieve"] = "adaptive"
    """Which object goes when room is needed (docs/concepts/eviction.md). ``adaptive`` weighs what it took to load, too."""
    coherence: CoherenceConfig = CoherenceConfig()
    value_bytes_max: Size = 1024 * 1024
    """A greater value is refused (413)."""
    namespaces: dict[str, NamespaceConfig] = {}
    default: NamespaceConfig = NamespaceConfig()
    """Of namespaces that are not named."""
    strict: bool = False
    """Whether only namespaces that are named may be used (404)."""
    namespaces_max: Positive = 256
    """Namespaces that are not named and yet used; one more is refused (507)."""
    tombstone_ttl: Duration = 600.0
    """How long a deletion is remembered, so that an older write that comes late does not undo it: longer than a write can be under way."""
    behind_entries_max: Positive = 10_000
    """Writes that wait for the tiers; one more is made to wait for its turn."""
    behind_bytes_max: Size = 32 * 1024 * 1024
    """Bytes of them."""
    behind_delay: Duration = 0.05
    """A write of a namespace that writes behind waits so long for others of the same key. With what a write to the tiers takes, this is the
    loss window: what an agent that is killed can lose."""
    fill_lease: Duration = 10.0
    """Who is to load a missing object has so long, where it does not say; then another is told to."""
    fill_wait: Duration = 5.0
    """Who finds that another is loading waits at most so long, where it does not say."""
    waiters_max: Positive = 10_000
    """Requests of this agent that wait for somebody's load; one more is answered at once."""
    promote_after: Positive = 2
    """An object that is found in L3 is put into L2 when this agent has asked L3 for it so often of late."""
    hot: HotConfig = HotConfig()
    ahead: AheadConfig | None = None
    """Absent: nothing is fetched before it is asked for (docs/guides/prefetch.md)."""
