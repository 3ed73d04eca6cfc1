"""Estimates the memory used by a cache entry.

The estimate includes CPython's overhead (objects, headers, index slots and the eventual ghost entry). The constants are sums of
`sys.getsizeof` results, and tests/cache/unit/http/test_memory.py checks the total against real process growth.
"""

import sys
from typing import Final

from agent.cache.http.entry import Entry

INDEX_BYTES: Final = 460
"""Entries in the key and URL dictionaries (half full on average), the `Slot` and its dictionary, ghost entries, and a share of the shadow
caches (5/32 to 5/8 of a node of about 200 bytes).
"""
STRINGS_BYTES: Final = 2 * 36
"""Object overhead of the key and target. The host and reason are shared between entries."""
BOXES_BYTES: Final = 308
"""An entry's boxed floats and integers in an interpreted build."""
OWN_FIELD_BYTES: Final = 64 + 2 * 41 + 12
"""Overhead of an unshared field, excluding the bytes of its line and value."""
SHARED_FIELD_BYTES: Final = 24
"""Cost of a field shared through the line memo: its list slot and a fraction of the line."""
SHARED_REFERENCES: Final = 6
"""References to an unshared field from the memo, the response head, the entry and this function. More means that it is shared."""
PIECE_BYTES: Final = 48
WIRE_BYTES: Final = 250
"""The headers that `Entry.wire` adds: Via, Age, Cache-Status and Content-Length."""
WIRE_BODY_MAX: Final = 4096
"""Bodies up to this size are also stored joined to their head (`Entry.wire`), so that a hit writes a single buffer."""
TAG_BYTES: Final = 36 + 260
"""An unshared tag with its index entry and dictionary. Shared tags cost less."""
VARIANT_BYTES: Final = 36 + 60
INTERPRETED: Final = not hasattr(Entry, "__mypyc_attrs__")


def cost_bytes(entry: Entry) -> int:
    """Estimate an entry's memory use in bytes."""
    size = sys.getsizeof(entry) + INDEX_BYTES + STRINGS_BYTES
    if INTERPRETED:
        size += BOXES_BYTES
    size += len(entry.key) + len(entry.target)
    lines = 0
    for field in entry.fields:
        line = len(field.line)
        lines += line + 2
        if sys.getrefcount(field) > SHARED_REFERENCES:
            size += SHARED_FIELD_BYTES
        else:
            size += OWN_FIELD_BYTES + line + len(field.value)
    for tag in entry.tags:
        size += TAG_BYTES + len(tag)
    if entry.vary:
        size += VARIANT_BYTES + len(entry.variant)
    size += lines + WIRE_BYTES
    size += entry.length + PIECE_BYTES * len(entry.body)
    if entry.length <= WIRE_BODY_MAX:
        size += entry.length
    return size
