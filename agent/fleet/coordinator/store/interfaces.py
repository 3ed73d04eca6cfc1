"""The coordinator's storage interface. `tests/fleet/contract/test_coordinator_store.py` checks every backend.

Keys are paths (`shards/web/map`) and values are bytes. Every commit increases the store's single revision.
"""

import asyncio
from collections.abc import Collection, Mapping
from typing import Final, Protocol

from msgspec import Struct

KEY_BYTES_MAX: Final = 512
VALUE_BYTES_MAX: Final = 512 * 1024
COMMIT_BYTES_MAX: Final = 1024 * 1024
"""Total key and value size per commit. etcd accepts 1.5 MiB requests, and base64 in its JSON gateway adds a third."""
COMMIT_KEYS_MAX: Final = 100
"""Puts, deletes and preconditions per commit. etcd and the replicated state allow 128 operations; the backend needs some."""
TERM_TTL_S: Final = 4.0
"""How long a term lasts after its last renewal. Failover stays under 10 s even if the store must first elect its own leader."""


class Entry(Struct, frozen=True):
    """A key, its value and the revision of its last change."""

    key: str
    value: bytes
    revision: int


class StoreError(Exception):
    """Base class of store errors. The subclass tells the caller how to recover."""


class StoreUnavailable(StoreError):
    """The store is unavailable. The request had no effect and can be retried."""


class OutcomeUnknown(StoreError):
    """The commit may have been applied, or may still be. Read before retrying."""


class Conflict(StoreError):
    """A precondition failed and nothing changed. `found` holds those keys' actual revisions (0 if absent)."""

    def __init__(self, found: Mapping[str, int]) -> None:
        message = ", ".join(f"{key} is at revision {revision}" if revision else f"{key} is absent" for key, revision in found.items())
        super().__init__(message or "a precondition failed")
        self.found = dict(found)


class TermOver(StoreError):
    """The commit's term has ended and nothing changed. The caller is no longer the leader."""


class TooLarge(StoreError):
    """A key, value or commit exceeds its limit. Retrying will not help."""


class Term:
    """A leadership term.

    `number` is the fencing token, greater than that of all earlier terms with this name. `lost` is set when it ends, and at the latest when
    the store could consider it expired (by this process's clock).
    """

    def __init__(self, name: str, candidate: str, number: int) -> None:
        self.name = name
        self.candidate = candidate
        self.number = number
        self.lost = asyncio.Event()

    def is_valid(self) -> bool:
        """Whether the term is certainly still valid. Check before granting anything based on it: a stalled loop sets `lost` late."""
        return not self.lost.is_set()

    async def resign(self) -> None:
        """End the term. Never raises: if the store is unreachable, the term expires after `TERM_TTL_S`."""
        self.lost.set()


class Store(Protocol):
    async def get(self, key: str) -> Entry | None:
        """Linearizable. Raises StoreUnavailable."""

    async def list(self, prefix: str) -> tuple[list[Entry], int]:
        """Return a consistent snapshot of the prefix, sorted by key, and its revision. Raises StoreUnavailable."""

    async def commit(
        self,
        puts: Mapping[str, bytes],
        deletes: Collection[str] = (),
        expect: Mapping[str, int] = {},
        term: Term | None = None,
    ) -> int:
        """Apply the changes atomically and return the new revision.

        `expect` maps keys to their required revisions (0 for absent). `term`, if given, must still be current. Raises Conflict, TermOver,
        TooLarge, StoreUnavailable or OutcomeUnknown.
        """

    async def campaign(self, name: str, candidate: str) -> Term:
        """Campaign for leadership and return when elected. Outlasts store outages; cancel it to withdraw."""

    async def leader(self, name: str) -> tuple[str, int]:
        """Return the current leader and term number, or ("", 0) if there is none. Raises StoreUnavailable."""

    async def close(self) -> None:
        """Close the connections. Terms that were not resigned expire."""


async def read_values(store: Store, prefix: str) -> dict[str, bytes]:
    """Return the values under a prefix, by the rest of their keys and in that order. Raises StoreUnavailable."""
    entries, _ = await store.list(prefix)
    return {entry.key.removeprefix(prefix): entry.value for entry in entries}


def check_commit(puts: Mapping[str, bytes], deletes: Collection[str], expect: Mapping[str, int]) -> None:
    """Raises TooLarge, or ValueError for a key that is put and deleted."""
    count = len(puts) + len(deletes) + len(expect)
    if count > COMMIT_KEYS_MAX:
        raise TooLarge(f"found {count} puts, deletes and expectations, expected at most {COMMIT_KEYS_MAX} in a commit")
    total = 0
    for key in (*puts, *deletes, *expect):
        size = len(key.encode())
        total += size
        if not 0 < size <= KEY_BYTES_MAX:
            raise TooLarge(f"found a key of {size} bytes, expected 1 to {KEY_BYTES_MAX}: {key[:80]!r}")
    for key, value in puts.items():
        total += len(value)
        if len(value) > VALUE_BYTES_MAX:
            raise TooLarge(f"{key}: found {len(value)} bytes, expected at most {VALUE_BYTES_MAX}")
    if total > COMMIT_BYTES_MAX:
        raise TooLarge(f"found {total} bytes, expected at most {COMMIT_BYTES_MAX} in a commit")
    both = set(puts).intersection(deletes)
    if both:
        raise ValueError(f"found {sorted(both)} both put and deleted")
