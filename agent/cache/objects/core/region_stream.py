"""Entry format and cursor of the cross-region invalidation stream.

The consumer reads from its last entry inclusively. If that entry is gone, or there is no cursor, entries may have been trimmed unread.
After such a gap, the region's copies of shared namespaces cannot be trusted.
"""

from collections.abc import Sequence
from typing import Final

from agent.cache.objects.core import invalidation
from agent.cache.objects.core.invalidation import Invalidation
from agent.cache.objects.core.version import VersionError

REGION: Final = b"r"
KIND: Final = b"k"
HOST: Final = b"h"
VALUE: Final = b"v"
AFFINITY: Final = b"a"

Entry = tuple[bytes, Sequence[bytes]]
"""An XRANGE entry: an ID, then alternating fields and values."""


def fields(region: str, message: Invalidation | None) -> tuple[bytes, ...]:
    """Return the XADD fields for an invalidation or, for None, an empty entry that anchors a cursor."""
    if message is None:
        return REGION, region.encode()
    kind, host, value = invalidation.encode(message)
    common = REGION, region.encode(), KIND, kind.encode(), HOST, host, VALUE, value
    return (*common, AFFINITY, message.affinity.encode()) if message.affinity else common


def decode_entry(given: Sequence[bytes]) -> tuple[str, Invalidation | None]:
    """Decode an entry into its region and invalidation, if any. Raises VersionError if it is malformed."""
    found = dict(zip(given[::2], given[1::2], strict=False))
    try:
        region = found[REGION].decode()
        kind = found.get(KIND, b"").decode()
    except KeyError, UnicodeDecodeError:
        raise VersionError("an entry of the stream that names no region") from None
    if not kind:
        return region, None
    message = invalidation.decode(kind, found.get(HOST, b""), found.get(VALUE, b""))
    message.affinity = found.get(AFFINITY, b"").decode(errors="replace")
    return region, message


class StreamCursor:
    """A consumer's position: the ID of the last entry read, or empty."""

    def __init__(self, place: bytes = b"") -> None:
        self.place = place
        self.gaps = 0

    @property
    def start(self) -> bytes:
        """The start argument for XRANGE."""
        return self.place or b"-"

    def take(self, entries: Sequence[Entry]) -> tuple[bool, Sequence[Entry]]:
        """Advance to the last entry, and return whether there may be a gap and which entries are new.

        With no entries the cursor is cleared, and the caller must add an anchor entry.
        """
        gap = not self.place or not entries or entries[0][0] != self.place
        new = entries if gap else entries[1:]
        self.gaps += gap
        self.place = entries[-1][0] if entries else b""
        return gap, new
