"""Remembers the latest invalidations, so that a value whose load began before one is rejected.

Times are hybrid clock stamps. When the table is full, it forgets its older half and remembers only how new that was.
"""

from collections.abc import Iterable
from typing import Final

FLOORS_MAX: Final = 8_192
NAME_BYTES_MAX: Final = 2_048
"""Longer names are cut, so they share a watermark with those that start alike."""


class PurgeWatermarks:
    """Invalidation stamps by caller-defined name and, separately, by URL prefix."""

    def __init__(self, floors_max: int = FLOORS_MAX) -> None:
        self._max = floors_max
        self.named: dict[bytes, int] = {}
        self._prefixes: dict[bytes, int] = {}
        self.all = 0
        """The watermark that applies to every value."""
        self.forgotten = 0
        """The table cannot show that a value up to this stamp is valid."""
        self.newest = 0

    def __len__(self) -> int:
        return len(self.named) + len(self._prefixes)

    def raise_to(self, name: bytes, stamp: int) -> None:
        """Invalidate values with this name up to the stamp."""
        self._put(self.named, name, stamp)

    def raise_prefix(self, prefix: bytes, stamp: int) -> None:
        """Like `raise_to`, for every URL with this prefix."""
        self._put(self._prefixes, prefix, stamp)

    def raise_all(self, stamp: int) -> None:
        self.all = max(self.all, stamp)
        self.newest = max(self.newest, stamp)

    def after_all(self, stamp: int) -> int:
        """Return the stamp, raised above `newest` if needed. A load that has noted `newest` is then invalidated whatever the clocks say."""
        return max(stamp, self.newest + 1)

    def latest(self, names: Iterable[bytes]) -> int:
        """Return the stamp of the last known invalidation of a value with these names, or 0."""
        latest = self.all
        named = self.named
        if named:
            for name in names:
                latest = max(latest, named.get(name[:NAME_BYTES_MAX], 0))
        return latest

    def invalidates(self, stamp: int, names: Iterable[bytes], url: bytes = b"") -> bool:
        """Return whether a known or a forgotten invalidation may cover a value with this stamp, names and URL."""
        if stamp <= self.forgotten or stamp <= self.latest(names):
            return True
        if not url:
            return False
        return any(stamp <= at and url.startswith(prefix) for prefix, at in self._prefixes.items())

    def _put(self, table: dict[bytes, int], name: bytes, stamp: int) -> None:
        name = name[:NAME_BYTES_MAX]
        if stamp <= table.get(name, 0):
            return
        table[name] = stamp
        self.newest = max(self.newest, stamp)
        if len(self) > self._max:
            self._forget_half()

    def _forget_half(self) -> None:
        stamps = sorted([*self.named.values(), *self._prefixes.values()])
        middle = stamps[len(stamps) // 2]
        self.forgotten = max(self.forgotten, middle)
        self.named = {name: at for name, at in self.named.items() if at > middle}
        self._prefixes = {name: at for name, at in self._prefixes.items() if at > middle}
