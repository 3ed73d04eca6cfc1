"""Caches scaling status from the store for up to a second, so any replica can serve it."""

from collections.abc import Callable
from typing import Final

import msgspec

from agent.coordinator.scaling.policy import ScalingStatus
from agent.coordinator.store.interfaces import Store

STANDINGS: Final = "scaling/now/"
FRESH_S: Final = 1.0
OLD_S: Final = 90.0
"""A decision that is older is none: whoever asks must not scale by it."""


class StatusCache:
    """now: monotonic seconds; wall: Unix time."""

    def __init__(self, store: Store, now: Callable[[], float], wall: Callable[[], float]) -> None:
        self._store = store
        self._now = now
        self._wall = wall
        self._read_at = float("-inf")
        self._found: dict[str, ScalingStatus] = {}

    async def standings(self) -> dict[str, ScalingStatus]:
        """Those that are not too old. Raises StoreError."""
        if self._now() - self._read_at > FRESH_S:
            entries, _ = await self._store.list(STANDINGS)
            self._found = {entry.key.removeprefix(STANDINGS): msgspec.json.decode(entry.value, type=ScalingStatus) for entry in entries}
            self._read_at = self._now()
        return {name: one for name, one in self._found.items() if self._wall() - one.at <= OLD_S}
