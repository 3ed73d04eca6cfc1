"""Entry format and cursor of the cross-region invalidation stream.

The consumer reads from its last entry inclusively. If that entry is gone, or there is no cursor, entries may have been trimmed unread.
After such a gap, the region's copies of shared namespaces cannot be trusted.
"""

from collections.abc import Sequence
from typing import Final

from agent.core.objects import invalidation
from agent.core.objects.invalidation import Invalidation
from agent.core.objects.version import VersionError

REGION: Final = b"r"
KIND: Final = b"k"
HOST: Final = b"h"
VALUE: Final = b"v"

Entry = tuple[bytes, Sequence[bytes]]
"""Of XRANGE: an id, then fields and values in turns."""


def fields(region: str, word: Invalidation | None) -> tuple[bytes, ...]:
    """What to XADD. None: nothing but a place to stand on."""
    if word is None:
        return REGION, region.encode()
    kind, host, value = invalidation.say(word)
    return REGION, region.encode(), KIND, kind.encode(), HOST, host, VALUE, value


def told(given: Sequence[bytes]) -> tuple[str, Invalidation | None]:
    """The region, and what it says; None: nothing. VersionError: it is no entry of ours."""
    found = dict(zip(given[::2], given[1::2], strict=False))
    try:
        region = found[REGION].decode()
        kind = found.get(KIND, b"").decode()
    except (KeyError, UnicodeDecodeError):
        raise VersionError("an entry of the stream that names no region") from None
    return region, invalidation.hear(kind, found.get(HOST, b""), found.get(VALUE, b"")) if kind else None


class StreamCursor:
    """place: the id of the entry on which a region's reader stands; empty: none."""

    def __init__(self, place: bytes = b"") -> None:
        self.place = place
        self.gaps = 0

    @property
    def start(self) -> bytes:
        """From where to ask (XRANGE start +)."""
        return self.place or b"-"

    def take(self, entries: Sequence[Entry]) -> tuple[bool, Sequence[Entry]]:
        """Whether something may have gone unread before these, and what is new among them. The reader stands on the last of them then;
        on none where there are none, and it has to put down one to stand on."""
        gap = not self.place or not entries or entries[0][0] != self.place
        new = entries if gap else entries[1:]
        self.gaps += gap
        self.place = entries[-1][0] if entries else b""
        return gap, new
