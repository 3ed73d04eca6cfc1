"""Pages through a cache's hottest entries for a peer that is warming up."""

from collections.abc import Callable
from typing import Final

RANKINGS_MAX: Final = 16
"""Unfinished listings to remember. An older one continues in a new ranking, and may skip or repeat entries."""


class HotPages:
    """Ranks the keys once per listing, because hit rates reorder them between pages. Values are read when their page is requested.

    `rank()` returns the keys, hottest first. `read(key)` returns the key's fresh encoded values, one per variant.
    A cursor is a 4-byte offset followed by the ranking's ID.
    """

    def __init__(self, rank: Callable[[], list[bytes]], read: Callable[[bytes], list[bytes]]) -> None:
        self._rank = rank
        self._read = read
        self._rankings: dict[bytes, list[bytes]] = {}
        self._last_id = 0

    def page(self, cursor: bytes, bytes_max: int, keys_max: int) -> tuple[list[tuple[bytes, bytes]], bytes]:
        """Return (key, value) pairs and the next cursor, which is empty at the end."""
        offset = int.from_bytes(cursor[:4], "big")
        keys = self._rankings.pop(cursor[4:], None) or self._rank()
        page: list[tuple[bytes, bytes]] = []
        size = 0
        while offset < len(keys) and len(page) < keys_max and size < bytes_max:
            values = self._read(keys[offset])
            if page and size + sum(map(len, values)) > bytes_max:
                break  # the next page begins with this key
            for value in values:
                if not page or size + len(value) <= bytes_max:
                    page.append((keys[offset], value))
                    size += len(value)
            offset += 1
        return page, offset.to_bytes(4, "big") + self._remember(keys) if offset < len(keys) else b""

    def _remember(self, keys: list[bytes]) -> bytes:
        if len(self._rankings) >= RANKINGS_MAX:
            del self._rankings[next(iter(self._rankings))]
        self._last_id += 1
        ranking_id = self._last_id.to_bytes(8, "big")
        self._rankings[ranking_id] = keys
        return ranking_id
