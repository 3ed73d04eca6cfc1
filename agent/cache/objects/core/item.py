"""An L1 cache entry, with its memory and eviction costs."""

import sys
from typing import TYPE_CHECKING, Final

from agent.cache.eviction.base import IDENT_MASK, Node
from agent.cache.objects.core.policy import DATA_TYPES
from agent.cache.objects.core.record import Record

if TYPE_CHECKING:
    from agent.cache.objects.core.guards import TrackingToken
    from agent.cache.objects.core.store import Namespace

INDEX_BYTES: Final = 240
"""Entries in the key dictionary (half full on average) and the ghost table."""
VERSION_BYTES: Final = 280
"""A version object with its tuples and stamp. Region and origin names are shared."""
RECORD_BOXES_BYTES: Final = 100
"""The record's boxed times and numbers."""
ITEM_BOXES_BYTES: Final = 100
"""The item's boxed numbers in an interpreted build."""
TAG_BYTES: Final = 36 + 260
"""An unshared tag with its index entry and dictionary. Shared tags cost less."""
HEAD_BYTES: Final = 320
"""`Item.head`."""


class Item(Node):
    """An immutable `record` with its mutable local freshness. Times are wall-clock seconds."""

    __slots__ = (
        "fresh_until",
        "head",
        "hits",
        "key",
        "layer",
        "namespace",
        "record",
        "request_started_at",
        "seal",
        "stale_until",
    )

    def __init__(
        self,
        namespace: Namespace,
        key: bytes,
        record: Record,
        asked_at: float = 0.0,
        seal: TrackingToken | None = None,
        layer: str = "",
    ) -> None:
        super().__init__(hash((namespace.name, key)) & IDENT_MASK, 0)
        self.namespace = namespace
        self.key = key
        self.record = record
        self.fresh_until = record.fresh_until_ms / 1000.0
        self.stale_until = record.stale_until_ms / 1000.0
        self.request_started_at = asked_at
        """Monotonic time of the read or write, compared with the cutoff for missed invalidations."""
        self.seal = seal
        """The tracking token that shows that it still matches the tier (`guards.py`), if any."""
        self.layer = layer
        """The layer it was read from, or empty for a local write."""
        self.hits = 0
        self.head = b""
        """Memoized constant response headers."""


BOXES_BYTES: Final = RECORD_BOXES_BYTES + (0 if hasattr(Item, "__mypyc_attrs__") else ITEM_BOXES_BYTES)


def eviction_cost(item: Item) -> float:
    """Return the eviction cost: the load time in milliseconds, at least 1, times the data type's weight."""
    record, policy = item.record, item.namespace.policy
    weight = policy.weight
    if record.data_type != policy.data_type and record.data_type in DATA_TYPES:
        weight = DATA_TYPES[record.data_type].weight
    return max(record.cost_ms, 1) * weight


def cost_bytes(item: Item) -> int:
    """Estimate an item's memory use in bytes."""
    record = item.record
    size = sys.getsizeof(item) + sys.getsizeof(record) + INDEX_BYTES + VERSION_BYTES + BOXES_BYTES + HEAD_BYTES
    size += sys.getsizeof(item.key) + sys.getsizeof(record.payload)
    for tag in record.tags:
        size += TAG_BYTES + len(tag)
    return size
