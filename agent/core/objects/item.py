"""An L1 cache entry, with its memory and eviction costs."""

import sys
from typing import TYPE_CHECKING, Final

from agent.core.cache.eviction.base import IDENT_MASK, Node
from agent.core.objects.policy import DATA_TYPES
from agent.core.objects.record import Record

if TYPE_CHECKING:
    from agent.core.objects.guards import TrackingToken
    from agent.core.objects.store import Namespace

INDEX_BYTES: Final = 240
"""Places in the dictionaries of keys (on average half full) and of ghosts."""
VERSION_BYTES: Final = 280
"""A version: itself, its tuples, and its stamp; names of regions and origins are shared."""
RECORD_BOXES_BYTES: Final = 100
"""Times and numbers of the record, which are objects of their own,"""
ITEM_BOXES_BYTES: Final = 100
"""and those of the item where it is not compiled."""
TAG_BYTES: Final = 36 + 260
"""A tag that no other object has, its index place and dictionary; one that many share costs less."""
HEAD_BYTES: Final = 320
"""`Item.head`."""


class Item(Node):
    """`record`: never changed; what is known of its freshness here is. Times are seconds of the wall clock."""

    __slots__ = ("asked_at", "fresh_until", "head", "hits", "key", "layer", "part", "record", "seal", "stale_until")

    def __init__(
        self, part: "Namespace", key: bytes, record: Record, asked_at: float = 0.0, seal: "TrackingToken | None" = None, layer: str = ""
    ) -> None:
        super().__init__(hash((part.name, key)) & IDENT_MASK, 0)
        self.part = part
        self.key = key
        self.record = record
        self.fresh_until = record.fresh_until_ms / 1000.0
        self.stale_until = record.stale_until_ms / 1000.0
        self.asked_at = asked_at
        """When it was asked for or written, by the monotonic clock: what was missed is dated so (`ObjectStore.mark_stale`)."""
        self.seal = seal
        """The warrant that it is still the tier's (`guards.py`); None: there is none."""
        self.layer = layer
        """Where it was found; empty where it was written here."""
        self.hits = 0
        self.head = b""
        """The lines of an answer that do not change, for whoever answers."""


BOXES_BYTES: Final = RECORD_BOXES_BYTES + (0 if hasattr(Item, "__mypyc_attrs__") else ITEM_BOXES_BYTES)


def worth(item: Item) -> float:
    """What it costs to lose it: the milliseconds that loading it took, at least one, times the weight of its data type."""
    record, policy = item.record, item.part.policy
    weight = policy.weight
    if record.data_type != policy.data_type and record.data_type in DATA_TYPES:
        weight = DATA_TYPES[record.data_type].weight
    return max(record.cost_ms, 1) * weight


def cost_bytes(item: Item) -> int:
    """What an item costs the process."""
    record = item.record
    size = sys.getsizeof(item) + sys.getsizeof(record) + INDEX_BYTES + VERSION_BYTES + BOXES_BYTES + HEAD_BYTES
    size += sys.getsizeof(item.key) + sys.getsizeof(record.payload)
    for tag in record.tags:
        size += TAG_BYTES + len(tag)
    return size
