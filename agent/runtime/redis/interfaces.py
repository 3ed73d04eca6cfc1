"""The `Tier` protocol, its results and errors. Imports no Redis code.

A tier never lets an older record replace a newer one. A fill lease lets one caller load a missing key while others wait; a delete or
newer write invalidates it (Nishtala et al., Scaling Memcache at Facebook, NSDI 2013, section 3.2.1).
"""

from collections.abc import Sequence
from typing import Final, Literal, NamedTuple, Protocol

from agent.core.objects.version import Version

TOKEN_MAX: Final = (1 << 64) - 1

Reason = Literal[
    "open", "timeout", "gone", "refused", "loading", "cluster_down", "read_only", "full", "busy", "moved", "protocol", "closed"
]
REASONS: Final[dict[str, str]] = {
    "open": "the circuit breaker is open: no request was sent",
    "timeout": "no answer in time",
    "gone": "no connection, or it broke",
    "refused": "access denied: check the password, user, permissions and TLS",
    "loading": "Redis is not ready: loading data, disconnected from its primary, or blocked by a script",
    "cluster_down": "no node serves the slot",
    "read_only": "Redis rejects writes: it is a replica, or cannot persist or replicate",
    "full": "Redis rejects writes: out of memory",
    "busy": "the limit on in-flight calls is reached",
    "moved": "too many redirects while the slot was migrating",
    "protocol": "unexpected reply",
    "closed": "the agent is shutting down",
}


class TierError(Exception):
    """A tier operation failed. A write's outcome is unknown for `timeout` and `gone`; for any other reason it was not applied."""

    def __init__(self, reason: Reason, detail: str = "", why: str = "") -> None:
        super().__init__(f"{reason} ({why}): {detail}" if why else f"{reason}: {detail}" if detail else reason)
        self.reason: Reason = reason
        self.detail = detail
        self.why = why
        """For `open`, the reason that the breaker opened."""


class Key(NamedTuple):
    """Identifies a record."""

    namespace: str
    key: bytes


class Absent:
    """As the `expect` of `put`, requires that the key is missing or has a tombstone."""


ABSENT: Final = Absent()


class Found(NamedTuple):
    """A live record. The caller checks its freshness."""

    record: bytes


class Leased(NamedTuple):
    """The caller holds the fill lease and must put the value with `token`.

    `behind` is the existing tombstone or stale record. The new version must rank above it.
    """

    token: int
    behind: bytes | None


class Wait(NamedTuple):
    """Another caller holds the fill lease, which expires in `left_ms` unless renewed. `behind` is as in `Leased`."""

    left_ms: int
    behind: bytes | None


class Stored(NamedTuple):
    """The record was stored or was already present."""


class Older(NamedTuple):
    """Not stored, because the tier has this newer record or tombstone."""

    record: bytes


class Void(NamedTuple):
    """Not stored, because the fill lease expired or a write or delete invalidated it."""


class Mismatch(NamedTuple):
    """Not stored, because the comparison failed. `record` is the current one, if any."""

    record: bytes | None


class Tier(Protocol):
    """An L2 or L3 cache. Every method may raise TierError and completes within the configured timeout."""

    name: str

    @property
    def available(self) -> bool:
        """Whether reads are worth trying."""
        ...

    @property
    def writable(self) -> bool:
        """Whether writes are worth trying."""
        ...

    async def get(self, key: Key) -> bytes | None:
        """Return the record or tombstone, or None."""
        ...

    async def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        """Return records in key order, with None for missing keys and for those on failed nodes. Raises TierError if all fail."""
        ...

    async def get_or_lease(self, key: Key, token: int, lease_ms: int, *, seen: Version | None = None) -> Found | Leased | Wait:
        """Fetch a record or acquire its fill lease, in one round trip.

        `token` is random, from 1 to TOKEN_MAX. `lease_ms` is at most 600,000; long leases are granted one second at a time and renewed
        while this process lives. If the stored version is still the stale one in `seen`, the lease is for a refresh, and others can read
        the record meanwhile.
        """
        ...

    async def release(self, key: Key, token: int) -> bool:
        """Release a lease so that the next caller gets one. Returns False if it had already ended."""
        ...

    async def put(
        self, key: Key, record: bytes, ttl_ms: int, *, token: int = 0, expect: Version | Absent | None = None
    ) -> Stored | Older | Void | Mismatch:
        """Store the record unless a newer one exists. Storing ends any lease.

        A `ttl_ms` of 0 keeps it until evicted. `token` requires that this lease is still valid, and `expect` requires that version or
        absence.
        """
        ...

    async def put_many(self, items: Sequence[tuple[Key, bytes, int]]) -> list[Stored | Older | TierError]:
        """Store several (key, record, ttl_ms) items."""
        ...

    async def delete(self, key: Key, tombstone: bytes, ttl_ms: int) -> Stored | Older:
        """Store a tombstone. This ends any lease, even if a newer record remains."""
        ...

    async def drop(self, key: Key) -> None:
        """Remove the key unconditionally, for example if its value is corrupt."""
        ...

    async def tag_clocks(self, tags: Sequence[tuple[str, str]]) -> list[int]:
        """Return the last purge stamp of each (namespace, tag), or 0 if it was never purged."""
        ...

    async def purge_tag(self, namespace: str, tag: str, stamp: int, ttl_ms: int) -> None:
        """Invalidate the tag's records that have older stamps. A tag's stamp never decreases."""
        ...

    async def purge_generation(self, namespace: str, *, create: bool = False) -> int:
        """A number that changes when the tier loses the namespace's purge history. 0: there is none, and `create` was not set."""
        ...
