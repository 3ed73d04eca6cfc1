"""Resolves a namespace's policy from its settings and the defaults of its data type."""

from typing import Final

from msgspec import Struct

from agent.core.objects.config import Coherence, DataType, NamespaceConfig, Write

LOCAL: Final = "local"
"""An affinity: the object stays in the region that wrote it."""
RESERVED: Final = "http."
"""Namespaces of this name hold responses of services, in the same tiers: no application may put anything there."""
TTL_S_MAX: Final = 365 * 86_400.0


class NamespacePolicy(Struct, frozen=True, kw_only=True):
    """Seconds and bytes; nothing is left open."""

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
        # Read all the time, changed now and then by the user, who wants to see the change.
        _type("user_profile", 900.0, 300.0, 30.0, "through", "read_your_writes", 1024, BOTH, 1.0),
        # Dear to make anew, changed with every turn of a conversation: never read older than it was written.
        _type("ai_persona_state", 86_400.0, 3600.0, 0.0, "through", "read_your_writes", 1024, BOTH, 4.0),
        # Useless once over, and of no use where its user is not: it stays in its region.
        _type("session", 1800.0, 0.0, 0.0, "through", "read_your_writes", 4096, ("l2",), 2.0, LOCAL),
        # Changes with a release; an old one does no harm.
        _type("static", 86_400.0, 86_400.0, 60.0, "through", "ttl", 4096, BOTH, 0.5),
        # Computed from something else: the newest is good enough, a lost one is computed again.
        _type("derived", 60.0, 300.0, 5.0, "behind", "ttl", 4096, ("l2",), 1.0),
        # Read by all, written by few; better old than none.
        _type("configuration", 3600.0, 86_400.0, 30.0, "through", "invalidate", 4096, BOTH, 2.0),
    )
}
"""Defaults by data type; docs/guides/objects.md shows them, held to this by a test."""


def resolve(config: NamespaceConfig) -> NamespacePolicy:
    """What holds for a namespace that is configured so."""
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
        weight=base.weight if config.weight is None else config.weight,
    )


def typed(policy: NamespacePolicy, data_type: str) -> NamespacePolicy:
    """Of one object that a put says is of another type than its namespace: how long it lasts and what it is worth are its type's."""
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
        affinity=policy.affinity,
        weight=base.weight,
    )
