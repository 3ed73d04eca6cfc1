"""Remembers purge times, so that an older response from a peer or tier is rejected.

When the table is full, its older half is replaced by one watermark that applies to every response.
"""

from collections.abc import Iterable
from typing import Final

FLOORS_MAX: Final = 8_192


class PurgeWatermarks:
    """Purge times in wall-clock seconds, by caller-defined name and, separately, by URL prefix."""

    def __init__(self, floors_max: int = FLOORS_MAX) -> None:
        self._max = floors_max
        self._named: dict[bytes, float] = {}
        self._prefixes: dict[bytes, float] = {}
        self.all = 0.0
        """The watermark that applies to every response."""

    def __len__(self) -> int:
        return len(self._named) + len(self._prefixes)

    def raise_to(self, name: bytes, at: float) -> None:
        """Invalidate responses with this name that were requested before `at`."""
        self._put(self._named, name, at)

    def raise_prefix(self, prefix: bytes, at: float) -> None:
        """Like `raise_to`, for every URL with this prefix."""
        self._put(self._prefixes, prefix, at)

    def raise_all(self, at: float) -> None:
        self.all = max(self.all, at)

    def invalidates(self, asked_at: float, names: Iterable[bytes], url: bytes) -> bool:
        """Return whether a purge invalidates a response with these names and URL that was requested at this time."""
        if asked_at <= self.all:
            return True
        named = self._named
        if named:
            for name in names:
                at = named.get(name)
                if at is not None and asked_at <= at:
                    return True
        return any(asked_at <= at and url.startswith(prefix) for prefix, at in self._prefixes.items())

    def _put(self, table: dict[bytes, float], name: bytes, at: float) -> None:
        if at <= table.get(name, 0.0):
            return
        table.pop(name, None)
        table[name] = at  # keep the newest last
        if len(self) > self._max:
            self._forget_half()

    def _forget_half(self) -> None:
        times = sorted([*self._named.values(), *self._prefixes.values()])
        middle = times[len(times) // 2]
        self.raise_all(middle)
        self._named = {name: at for name, at in self._named.items() if at > middle}
        self._prefixes = {name: at for name, at in self._prefixes.items() if at > middle}
