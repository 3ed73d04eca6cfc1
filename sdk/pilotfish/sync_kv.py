"""The blocking interface to the key-value store: `sidecar.kv`."""

from collections.abc import Iterator
from typing import Any

from pilotfish import kv as async_kv
from pilotfish import watch as async_watch
from pilotfish.portal import Portal
from pilotfish.types import Consistency, Event, Item, Octets, Page, Written


class Watch:
    """An iterator of changes, closed by `with`. All events up to `revision` have been delivered."""

    def __init__(self, portal: Portal, watch: async_watch.Watch) -> None:
        self._portal = portal
        self._watch = watch

    @property
    def revision(self) -> int | None:
        return self._watch.revision

    def open(self) -> int:
        """Connect now instead of on first iteration. Returns the revision after which events start."""
        return self._portal.run(self._watch.open())

    def close(self) -> None:
        """Close the watch. Iteration ends in any thread that is waiting on it."""
        self._portal.run(self._watch.close())

    def __iter__(self) -> Iterator[Event]:
        return self._portal.iterate(self._watch)

    def __enter__(self) -> "Watch":
        self.open()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Kv:
    """The replicated key-value store. See `pilotfish.kv.Kv` for the arguments."""

    def __init__(self, portal: Portal, kv: async_kv.Kv) -> None:
        self._portal = portal
        self._kv = kv

    def get(
        self,
        key: Octets,
        *,
        consistency: Consistency = "linearizable",
        max_staleness_s: float | None = None,
        timeout_s: float | None = None,
    ) -> Item | None:
        """Return the item, or None if the key does not exist."""
        return self._portal.run(self._kv.get(key, consistency=consistency, max_staleness_s=max_staleness_s, timeout_s=timeout_s))

    def put(
        self,
        key: Octets,
        value: Octets,
        *,
        ttl_s: float | None = None,
        lease: int | None = None,
        if_revision: int | None = None,
        if_version: int | None = None,
        if_absent: bool = False,
        fast: bool = False,
        timeout_s: float | None = None,
    ) -> Written:
        """Set a key. Raises CompareFailed if `if_revision`, `if_version` or `if_absent` does not hold."""
        work = self._kv.put(
            key,
            value,
            ttl_s=ttl_s,
            lease=lease,
            if_revision=if_revision,
            if_version=if_version,
            if_absent=if_absent,
            fast=fast,
            timeout_s=timeout_s,
        )
        return self._portal.run(work)

    def cas(
        self,
        key: Octets,
        value: Octets,
        *,
        expect: Octets | None,
        ttl_s: float | None = None,
        lease: int | None = None,
        timeout_s: float | None = None,
    ) -> Written | None:
        """Set the key if its value equals `expect` (None: if absent), else return None."""
        return self._portal.run(self._kv.cas(key, value, expect=expect, ttl_s=ttl_s, lease=lease, timeout_s=timeout_s))

    def delete(self, key: Octets, *, if_revision: int | None = None, if_version: int | None = None, timeout_s: float | None = None) -> bool:
        """Delete a key and return whether it existed."""
        return self._portal.run(self._kv.delete(key, if_revision=if_revision, if_version=if_version, timeout_s=timeout_s))

    def range(
        self,
        prefix: Octets | None = None,
        *,
        start: Octets | None = None,
        end: Octets | None = None,
        limit: int = async_kv.PAGE_ITEMS,
        after: str | None = None,
        keys_only: bool = False,
        consistency: Consistency = "linearizable",
        max_staleness_s: float | None = None,
        timeout_s: float | None = None,
    ) -> Page:
        """Return one page of items in key order. `scan` reads every page."""
        work = self._kv.range(
            prefix,
            start=start,
            end=end,
            limit=limit,
            after=after,
            keys_only=keys_only,
            consistency=consistency,
            max_staleness_s=max_staleness_s,
            timeout_s=timeout_s,
        )
        return self._portal.run(work)

    def scan(
        self,
        prefix: Octets | None = None,
        *,
        start: Octets | None = None,
        end: Octets | None = None,
        keys_only: bool = False,
        consistency: Consistency = "linearizable",
    ) -> Iterator[Item]:
        """Yield every item in a range, page by page."""
        return self._portal.iterate(self._kv.scan(prefix, start=start, end=end, keys_only=keys_only, consistency=consistency))

    def snapshot(self, prefix: Octets = b"", *, timeout_s: float | None = None) -> Page:
        """Return every item under `prefix` at a single revision. Raises Compacted if the history runs out during the read."""
        return self._portal.run(self._kv.snapshot(prefix, timeout_s=timeout_s))

    def count(
        self,
        prefix: Octets | None = None,
        *,
        start: Octets | None = None,
        end: Octets | None = None,
        consistency: Consistency = "linearizable",
        timeout_s: float | None = None,
    ) -> int:
        return self._portal.run(self._kv.count(prefix, start=start, end=end, consistency=consistency, timeout_s=timeout_s))

    def delete_range(
        self,
        prefix: Octets | None = None,
        *,
        start: Octets | None = None,
        end: Octets | None = None,
        timeout_s: float | None = None,
    ) -> int:
        """Delete a range and return the number of keys deleted."""
        return self._portal.run(self._kv.delete_range(prefix, start=start, end=end, timeout_s=timeout_s))

    def txn(
        self,
        conditions: list[dict[str, Any]],
        then: list[dict[str, Any]],
        otherwise: list[dict[str, Any]] | None = None,
        *,
        timeout_s: float | None = None,
    ) -> dict[str, Any]:
        """Run a transaction in the API's JSON format."""
        return self._portal.run(self._kv.txn(conditions, then, otherwise, timeout_s=timeout_s))

    def watch(
        self,
        prefix: Octets | None = None,
        *,
        key: Octets | None = None,
        start: Octets | None = None,
        end: Octets | None = None,
        after: int | None = None,
        values: bool = True,
    ) -> Watch:
        """Stream committed changes from now, or `after` a revision."""
        return Watch(self._portal, self._kv.watch(prefix, key=key, start=start, end=end, after=after, values=values))
