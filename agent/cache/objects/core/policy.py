"""Resolves a namespace's policy from its settings and the defaults of its data type."""

from typing import Final

from msgspec import Struct

from agent.cache.objects.core.config import Coherence, DataType, NamespaceConfig, Write

LOCAL: Final = "local"
"""An affinity: the object stays in the region that wrote it."""
RESERVED: Final = "http."
"""Namespaces with this prefix hold HTTP responses in the same tiers, so applications cannot write to them."""
TTL_S_MAX: Final = 365 * 86_400.0


class NamespacePolicy(Struct, frozen=True, kw_only=True):
    """A fully resolved policy, in seconds and bytes."""

    data_type: DataType
    ttl_s: float
    stale_s: float
    negative_s: float
    write: Write
    coherence: Coherence
    quota: int
    compress_above: int
    tiers: frozenset[str]
    affinity: str
    weight: float


def _type(
    data_type: DataType,
    ttl_s: float,
    stale_s: float,
    negative_s: float,
    write: Write,
    coherence: Coherence,
    compress_above: int,
    tiers: tuple[str, ...],
    weight: float,
    affinity: str = "",
) -> NamespacePolicy:
    return NamespacePolicy(
        data_type=data_type,
        ttl_s=ttl_s,
        stale_s=stale_s,
        negative_s=negative_s,
        write=write,
        coherence=coherence,
        quota=0,
        compress_above=compress_above,
        tiers=frozenset(tiers),
        affinity=affinity,
        weight=weight,
    )


BOTH: Final = ("l2", "l3")
DATA_TYPES: Final[dict[str, NamespacePolicy]] = {
    found.data_type: found
    for found in (
        _type("generic", 300.0, 0.0, 5.0, "through", "invalidate", 4096, BOTH, 1.0),
        # Read constantly and edited occasionally by a user who expects to see the change.
        _type("user_profile", 900.0, 300.0, 30.0, "through", "read_your_writes", 1024, BOTH, 1.0),
        # Expensive to rebuild and updated on every conversation turn, so reads must reflect earlier writes.
        _type("ai_persona_state", 86_400.0, 3600.0, 0.0, "through", "read_your_writes", 1024, BOTH, 4.0),
        # Useless after expiry or outside the user's region.
        _type("session", 1800.0, 0.0, 0.0, "through", "read_your_writes", 4096, ("l2",), 2.0, LOCAL),
        # Changes only with a release, and staleness is harmless.
        _type("static", 86_400.0, 86_400.0, 60.0, "through", "ttl", 4096, BOTH, 0.5),
        # Computed from other data, so a lost write can be recomputed.
        _type("derived", 60.0, 300.0, 5.0, "behind", "ttl", 4096, ("l2",), 1.0),
        # Read widely and written rarely. A stale value is better than none.
        _type("configuration", 3600.0, 86_400.0, 30.0, "through", "invalidate", 4096, BOTH, 2.0),
    )
}
"""Defaults by data type. A test checks the table in docs/guides/objects.md against them."""


def resolve(config: NamespaceConfig) -> NamespacePolicy:
    """Fill a namespace's unset fields from its data type."""
    base = DATA_TYPES[config.data_type]
    return NamespacePolicy(
        data_type=config.data_type,
        ttl_s=base.ttl_s if config.ttl is None else config.ttl,
        stale_s=base.stale_s if config.stale is None else config.stale,
        negative_s=base.negative_s if config.negative is None else config.negative,
        write=base.write if config.write is None else config.write,
        coherence=base.coherence if config.coherence is None else config.coherence,
        quota=config.quota,
        compress_above=base.compress_above if config.compress_above is None else config.compress_above,
        tiers=base.tiers if config.tiers is None else frozenset(config.tiers),
        affinity=base.affinity if config.affinity is None else config.affinity,
        weight=base.weight,
    )


def typed(policy: NamespacePolicy, data_type: str) -> NamespacePolicy:
    """Return the policy for an object whose put overrides the data type. It takes that type's lifetimes, weight and affinity, if any."""
    if data_type == policy.data_type:
        return policy
    base = DATA_TYPES[data_type]
    return NamespacePolicy(
        data_type=base.data_type,
        ttl_s=base.ttl_s,
        stale_s=base.stale_s,
        negative_s=base.negative_s,
        write=policy.write,
        coherence=policy.coherence,
        quota=policy.quota,
        compress_above=base.compress_above,
        tiers=policy.tiers,
        affinity=base.affinity or policy.affinity,
        weight=base.weight,
    )
