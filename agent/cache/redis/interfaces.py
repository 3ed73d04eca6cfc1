"""The `Tier` protocol, its results and errors. Imports no Redis code.

A tier never lets an older record replace a newer one. A fill lease lets one caller load a missing key while others wait; a delete or
newer write invalidates it (Nishtala et al., Scaling Memcache at Facebook, NSDI 2013, section 3.2.1).
"""

from collections.abc import Callable, Sequence
from enum import Enum, auto
from typing import Final, Literal, NamedTuple, Protocol

from agent.cache.objects.core.version import Version

TOKEN_MAX: Final = (1 << 64) - 1
LOG_END: Final = -1
"""As a position in a purge log: skip all existing entries."""
FAILOVER_WINDOW_S: Final = 15.0
"""A failover may lose the writes that the former primary acknowledged within this time of its last one."""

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
    holder: int = 0
    """The token of the lease, if known."""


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


class Purge(NamedTuple):
    """Invalidates the records with this tag, or all records if it is empty, whose stamps are at most `stamp`."""

    tag: str
    stamp: int


class Continuity(Enum):
    """How a page of the purge log relates to the position that it was read from."""

    COMPLETE = auto()
    SKIPPED = auto()
    """Entries in between were trimmed, or the reader asked for the end."""
    LOST = auto()
    """The tier no longer has entries up to the position, although it did not trim them."""


class PurgePage(NamedTuple):
    """A part of a purge log. The next one is read from `position`."""

    purges: list[Purge]
    position: int
    continuity: Continuity
    is_last: bool = True
    trimmed_stamp: int = 0
    """No trimmed entry has a higher stamp."""
    relayed: int = 0
    """The position up to which this log holds the entries of the next tier's."""


class LastPurges(NamedTuple):
    """The last purge stamp of each tag or 0, and the namespace's generation (`Tier.open_generation`) or 0."""

    stamps: list[int]
    generation: int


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

    async def append_purges(self, namespace: str, purges: Sequence[Purge], ttl_ms: int, *, relayed: int = 0) -> None:
        """Record up to a page of purges for `ttl_ms`, even if the tier is full. A tag's stamp never decreases, nor does `relayed`."""
        ...

    async def read_purges(self, namespace: str, position: int) -> PurgePage:
        """Return the purges that arrived after a position. 0 is the start of the log."""
        ...

    async def last_purges(self, namespace: str, tags: Sequence[str]) -> LastPurges:
        """Look up at most a few thousand tags."""
        ...

    async def newest_stamp(self, namespace: str) -> int:
        """Return a stamp that covers the namespace's values and loads, whatever their writers' clocks, but for the last millisecond's."""
        ...

    async def reserve_stamp(self, namespace: str, stamp: int, margin_ms: int = 0) -> None:
        """Before a load, make `newest_stamp` cover its stamp, which may be up to `margin_ms` above this one. Never raises.

        This sends nothing unless the stamp is ahead of the tier's clock.
        """
        ...

    async def open_generation(self, namespace: str) -> int:
        """Return a number that changes when the tier loses the namespace's purge history."""
        ...

    def on_failover(self, callback: Callable[[], None]) -> bool:
        """Register a callback for when a primary is replaced, which may lose recent writes. Returns False if that is never reported."""
        ...
