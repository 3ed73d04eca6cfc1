"""A point-in-time, ordered view of the key-value store.

It uses copy-on-write: the first change to a key not yet visited saves its old value.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Any, Final

from agent.consensus.machine.records import Event, Record
from agent.consensus.machine.sorted_keys import SortedKeys

BATCH: Final = 256
"""Keys read per batch."""


class KvSnapshot:
    """A view of `count` keys. `saved` holds the old records of keys that changed before being visited, or None if they did not exist."""

    def __init__(self, count: int) -> None:
        self.count = count
        self.saved: dict[bytes, Record | None] = {}
        self.cursor: bytes | None = None
        """The last key visited."""
        self._order = SortedKeys()

    def keep(self, key: bytes, old: Record | None) -> None:
        """Save the old record, if still needed, before a key changes."""
        if (self.cursor is None or key > self.cursor) and key not in self.saved:
            self.saved[key] = old
            self._order.add(key)

    def take(self, order: SortedKeys, records: dict[bytes, Record]) -> tuple[list[tuple[bytes, Record]], bool]:
        """Return the next batch of records as of the snapshot, and whether more may remain."""
        start = b"" if self.cursor is None else self.cursor + b"\0"
        live = list(islice(order.between(start, b""), BATCH))
        last = live[-1] if len(live) == BATCH else None
        changed = list(self._order.between(b"", b"" if last is None else last + b"\0"))
        found: list[tuple[bytes, Record]] = []
        for key in sorted({*live, *changed}) if changed else live:
            record = self.saved.pop(key) if key in self.saved else records[key]
            if record is not None:
                found.append((key, record))
        for key in changed:
            self._order.remove(key)
        if last is not None:
            self.cursor = last
        return found, last is not None


def rows_of(
    frozen: KvSnapshot,
    order: SortedKeys,
    records: dict[bytes, Record],
    compacted: int,
    events: list[Event],
    done: Callable[[KvSnapshot], None],
) -> Iterator[Any]:
    """Yield the snapshot's rows after an initial None.

    The caller must consume the None immediately, so that `done` runs even if the generator is abandoned.
    """
    try:
        yield None
        yield compacted, frozen.count
        more = True
        while more:
            found, more = frozen.take(order, records)
            if not more:
                done(frozen)
            yield from found
    finally:
        done(frozen)
    yield from events
