"""Keeps the items of recently searched namespaces, so that a search fetches only what has changed since the last one."""

import json
import threading
import time
from collections import Counter
from collections.abc import Mapping
from functools import cached_property, partial
from typing import Any, Final, NamedTuple

from pilotfish.adapters.graph_ranking import terms_of
from pilotfish.documents import _collection_path
from pilotfish.sync_documents import Documents

CHARACTERS_MAX: Final = 4_000_000
"""Of the cached values. Decoded and with their terms, they take about 20 times as many bytes."""
AGE_MAX_S: Final = 600.0
"""A listing that is unused for this long is dropped at the next read, so that the items of an erased user do not stay in memory."""
_OVERHEAD: Final = 50
"""What an item or a prefix counts beside its value."""


class StoredItem:
    def __init__(self, fields: Mapping[str, Any]) -> None:
        self.fields = fields
        self.namespace: tuple[str, ...] = tuple(fields["namespace"])
        self.size = len(fields["value"]) + _OVERHEAD

    @cached_property
    def value(self) -> dict[str, Any]:
        """Shared between searches, so callers of the store must get their own copy."""
        value: dict[str, Any] = json.loads(self.fields["value"])
        return value

    @cached_property
    def terms(self) -> Counter[str]:
        return terms_of([self.fields["key"], self.value])


class _Listing(NamedTuple):
    items: dict[str, StoredItem]
    cursor: str
    size: int
    read_at: float


_EMPTY: Final = _Listing({}, "", 0, 0.0)


class ItemCache:
    """Every read asks the agent for the changes, so it returns nothing that has been replaced, deleted or erased."""

    def __init__(self, documents: Documents, collection: str) -> None:
        self._documents = documents
        self._collection = collection
        self._listings: dict[str, _Listing] = {}
        """By ID prefix, least recently used first. A listing never changes, so threads can share it."""
        self._size = 0
        self._lock = threading.Lock()

    def items(self, prefix: str) -> list[StoredItem]:
        with self._lock:
            self._evict()
            known = self._listings.get(prefix, _EMPTY)
        listing = self._updated(prefix, known)
        with self._lock:
            self._size += listing.size - self._listings.pop(prefix, _EMPTY).size
            self._listings[prefix] = listing
            self._evict()
        return list(listing.items.values())

    def _evict(self) -> None:
        while self._listings:
            prefix, oldest = next(iter(self._listings.items()))
            if self._size <= CHARACTERS_MAX and time.time() < oldest.read_at + AGE_MAX_S:
                return
            self._size -= self._listings.pop(prefix).size

    def _updated(self, prefix: str, known: _Listing) -> _Listing:
        items = dict(known.items)
        page: dict[str, Any] = {"cursor": known.cursor, "more": True}
        while page["more"]:
            page = self._page(prefix, page["cursor"])
            if page.get("restarted") and known is not _EMPTY:  # a failover may have lost items without a trace
                return self._updated(prefix, _EMPTY)
            for document in page["documents"]:
                if document["value"] is None:
                    items.pop(document["id"], None)
                else:
                    items[document["id"]] = StoredItem(document["value"]["item"])
        size = _OVERHEAD + sum(item.size for item in items.values())
        return _Listing(items, page["cursor"], size, time.time())

    def _page(self, prefix: str, cursor: str) -> dict[str, Any]:
        query = {"prefix": prefix, "after": cursor, "limit": "1000"}
        request = partial(self._documents.asynchronous.request, collection=self._collection)
        return self._documents._portal.run(request("GET", _collection_path(self._collection), query))
