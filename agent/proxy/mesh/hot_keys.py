"""Incrementally builds the digest of this agent's most requested cache keys."""

from time import time
from typing import Final

from agent.cache.http.hot import hottest
from agent.cache.http.store import CacheStore
from agent.cluster.gossip.bloom import Builder
from agent.cluster.gossip.facts import HotKeys

KEYS: Final = 768
"""Gives a 960-byte filter, which must fit in one gossip packet."""
SCAN_INTERVAL_S: Final = 30
"""Seconds between cache scans."""
EMPTY_SCAN_INTERVAL_S: Final = 5
"""Seconds between cache scans while no key is hot."""
ADDED_PER_S: Final = 128
"""Adding this many keys takes about half a millisecond."""
CHANGED_MIN: Final = 0.1
"""The published filter is rebuilt only if more than this fraction of the keys changed."""


class HotDigest:
    """Call `tick` every second. `value` is the digest to publish, or None if no key is hot."""

    def __init__(self) -> None:
        self.value: HotKeys | None = None
        self._keys: frozenset[bytes] = frozenset()
        self._building: Builder | None = None
        self._pending: list[bytes] = []
        self._wait = 0

    def tick(self, store: CacheStore) -> None:
        if self._building is not None:
            batch, self._pending = self._pending[:ADDED_PER_S], self._pending[ADDED_PER_S:]
            for key in batch:
                self._building.add(key)
            if not self._pending:
                self.value, self._building = self._building.value, None
            return
        self._wait -= 1
        if self._wait <= 0:
            self._scan(store)
            self._wait = SCAN_INTERVAL_S if self._keys else EMPTY_SCAN_INTERVAL_S

    def _scan(self, store: CacheStore) -> None:
        found = hottest(store, time(), KEYS)
        keys = frozenset(found)
        if len(keys ^ self._keys) <= CHANGED_MIN * len(self._keys):
            return
        self._keys = keys
        if not keys:
            self.value = None
        else:
            self._building, self._pending = Builder(len(found)), found
