"""The coordinator's storage interface. `tests/contract/test_coordinator_store.py` checks every backend.

Keys are paths (`shards/web/map`) and values are bytes. Every commit increases the store's single revision.
"""

import asyncio
from collections.abc import AsyncIterator, Collection, Mapping
from typing import Final, Protocol

from msgspec import Struct

KEY_BYTES_MAX: Final = 512
VALUE_BYTES_MAX: Final = 512 * 1024
COMMIT_BYTES_MAX: Final = 1024 * 1024
"""Of all keys and values of one commit: etcd takes requests of 1.5 MiB, and its JSON gateway wants a third more for base64."""
COMMIT_KEYS_MAX: Final = 100
"""Puts, deletes and expectations of one commit: etcd and the replicated state take 128 operations, and some are the store's own."""
TERM_TTL_S: Final = 4.0
"""How long a leadership outlives the last word of its holder: with an election of the storage itself before it, failover stays under 10
s."""


class Entry(Struct, frozen=True):
    """A key and its value. `revision`: of its last change."""

    key: str
    value: bytes
    revision: int


class Change(Struct, frozen=True):
    """`value` None: it was deleted. Changes of one commit have one revision."""

    key: str
    value: bytes | None
    revision: int


class StoreError(Exception):
    """Something of the store's; its kinds say what to do."""


class StoreUnavailable(StoreError):
    """It cannot serve now. What was asked for had no effect: try again later."""


class OutcomeUnknown(StoreError):
    """The commit may have been carried out, or may be yet. Read before doing it again."""


class Conflict(StoreError):
    """An expectation did not hold; nothing was changed. `found`: revisions that those keys have (0: absent)."""

    def __init__(self, found: Mapping[str, int]) -> None:
        told = ", ".join(f"{key} is at revision {revision}" if revision else f"{key} is absent" for key, revision in found.items())
        super().__init__(told or "a precondition failed")
        self.found = dict(found)


class TermOver(StoreError):
    """The leadership under which this should have been committed is over; nothing was changed. Whoever gets this leads no more."""


class Compacted(StoreError):
    """Changes after the revision that was asked for are not kept any more: list anew, and watch after the revision of that."""


class TooLarge(StoreError):
    """A key, a value or a commit beyond its bound. It will never do as it is."""


class Term:
    """A leadership. `number`: the fencing token, greater than that of every term of this name before. `lost` is set once it is over, and at
    the latest when the store may take it for over (by this process's clock)."""

    def __init__(self, name: str, candidate: str, number: int) -> None:
        self.name = name
        self.candidate = candidate
        self.number = number
        self.lost = asyncio.Event()

    def stands(self) -> bool:
        """Whether it is not over for certain. To be asked before anybody is promised something on its ground: a loop that was held up comes
        to set `lost` late."""
        return not self.lost.is_set()

    async def resign(self) -> None:
        """Let the next one lead. Does not raise: what cannot be said ends by itself after `TERM_TTL_S`."""
        self.lost.set()


class Store(Protocol):
    async def get(self, key: str) -> Entry | None:
        """Linearizable. Raises StoreUnavailable."""

    async def list(self, prefix: str) -> tuple[list[Entry], int]:
        """Everything under the prefix as it was at one revision, sorted by key, and that revision. Raises StoreUnavailable."""

    async def commit(
        self,
        puts: Mapping[str, bytes],
        deletes: Collection[str] = (),
        expect: Mapping[str, int] = {},
        term: Term | None = None,
    ) -> int:
        """All of it or nothing; the revision that it made. expect: key to the revision that it must have (0: absent). term: only while that
        leadership stands. Raises Conflict, TermOver, TooLarge, StoreUnavailable, OutcomeUnknown."""

    def watch(self, prefix: str, after: int) -> AsyncIterator[Change]:
        """Every change under the prefix after that revision, once and in order, through broken connections. Raises Compacted."""

    async def campaign(self, name: str, candidate: str) -> Term:
        """Stand for a leadership; returns when elected. Waits through outages of the store; cancel it to withdraw."""

    async def leader(self, name: str) -> tuple[str, int]:
        """The candidate whose term it is, and the term's number; nothing and 0 where it is nobody's. Raises StoreUnavailable."""

    async def close(self) -> None:
        """Let go of connections. Terms that were not resigned end by themselves."""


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
