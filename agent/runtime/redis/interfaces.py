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
    """The tier could not do it. Whether a write that timed out was done is unknown; with any other reason it was not, except that
    `gone` leaves it open too."""

    def __init__(self, reason: Reason, detail: str = "", why: str = "") -> None:
        super().__init__(f"{reason} ({why}): {detail}" if why else f"{reason}: {detail}" if detail else reason)
        self.reason: Reason = reason
        self.detail = detail
        self.why = why
        """Of `open`: the reason that opened the breaker."""


class Key(NamedTuple):
    """Of one record."""

    namespace: str
    key: bytes


class Absent:
    """For `put`'s `expect`: nothing, or a tombstone, is there."""


ABSENT: Final = Absent()


class Found(NamedTuple):
    """A living record; whether it is fresh, its times say."""

    record: bytes


class Leased(NamedTuple):
    """You are to load it, and to put it with this token. behind: the tombstone or the stale record that is there meanwhile; the
    version of what you put must be above its."""

    token: int
    behind: bytes | None


class Wait(NamedTuple):
    """Another loads it. left_ms: until its lease ends, where nobody renews it; behind: as in `Leased`."""

    left_ms: int
    behind: bytes | None


class Stored(NamedTuple):
    """It is there (or was already)."""


class Older(NamedTuple):
    """Not stored: this newer record, or newer tombstone, is there."""

    record: bytes


class Void(NamedTuple):
    """Not stored: the lease that it was to fill has ended, or a write or a delete has ended it."""


class Mismatch(NamedTuple):
    """Not stored: this is there, and not what was expected. None: nothing is."""

    record: bytes | None


class Tier(Protocol):
    """One of L2 and L3. Every method may raise TierError, and ends within the configured timeout."""

    name: str

    @property
    def available(self) -> bool:
        """Whether reads are worth trying."""
        ...

    @property
    def writable(self) -> bool:
        """Whether writes are."""
        ...

    async def get(self, key: Key) -> bytes | None:
        """The record or tombstone; None for nothing."""
        ...

    async def get_many(self, keys: Sequence[Key]) -> list[bytes | None]:
        """In the keys' order; None also for what a part of the tier that failed has. TierError: nothing could be asked."""
        ...

    async def get_or_lease(self, key: Key, token: int, lease_ms: int, *, seen: Version | None = None) -> Found | Leased | Wait:
        """A record, or who is to load it, in one round trip. token: 1 to TOKEN_MAX, drawn at random. lease_ms: at most 600,000. seen:
        the version of the stale record that the caller has: where it still stands, the lease is for loading it again, and others may
        read it meanwhile. A long lease is given for a second at a time and renewed while this process lives."""
        ...

    async def release(self, key: Key, token: int) -> bool:
        """Gives a lease up, so that the next asker gets one. False: it had ended."""
        ...

    async def put(
        self, key: Key, record: bytes, ttl_ms: int, *, token: int = 0, expect: Version | Absent | None = None
    ) -> Stored | Older | Void | Mismatch:
        """Stores the record unless a newer one is there. ttl_ms: 0 keeps it for as long as there is room. token: only while that
        lease stands. expect: only where that version (or nothing) is there. What is stored ends a lease."""
        ...

    async def put_many(self, items: Sequence[tuple[Key, bytes, int]]) -> list[Stored | Older | TierError]:
        """(key, record, ttl_ms) each."""
        ...

    async def delete(self, key: Key, tombstone: bytes, ttl_ms: int) -> Stored | Older:
        """Puts a tombstone, and ends a lease even where a newer record stays."""
        ...

    async def drop(self, key: Key) -> None:
        """Removes whatever is there, such as octets that are no record."""
        ...

    async def tag_clocks(self, tags: Sequence[tuple[str, str]]) -> list[int]:
        """Of each (namespace, tag): the stamp of its last purge; 0: never."""
        ...

    async def purge_tag(self, namespace: str, tag: str, stamp: int, ttl_ms: int) -> None:
        """Records of the tag with older stamps are void. The stamp of a tag only rises."""
        ...

    async def purge_generation(self, namespace: str, *, create: bool = False) -> int:
        """A number that changes when the tier loses the namespace's purge history. 0: there is none, and `create` was not set."""
        ...
