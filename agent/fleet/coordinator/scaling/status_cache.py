"""Caches scaling status from the store for up to a second, so any replica can serve it."""

from collections.abc import Callable
from typing import Final

import msgspec

from agent.fleet.coordinator.scaling.policy import ScalingStatus
from agent.fleet.coordinator.store.interfaces import Store

STANDINGS: Final = "scaling/now/"
HEARTBEAT: Final = "heartbeats/scaling"
"""Maps each service to the Unix time of the last evaluation that confirmed its stored status."""
FRESH_S: Final = 1.0
OLD_S: Final = 90.0
"""Older decisions are stale, and are not served to autoscalers."""


class StatusCache:
    """now: monotonic seconds; wall: Unix time."""

    def __init__(self, store: Store, now: Callable[[], float], wall: Callable[[], float]) -> None:
        self._store = store
        self._now = now
        self._wall = wall
        self._read_at = float("-inf")
        self._found: dict[str, ScalingStatus] = {}

    async def standings(self) -> dict[str, ScalingStatus]:
        """Return the statuses that are not stale. Raises StoreError."""
        if self._now() - self._read_at > FRESH_S:
            heartbeat = await self._store.get(HEARTBEAT)  # read first, so that it never confirms a superseded status
            confirmed = msgspec.json.decode(heartbeat.value, type=dict[str, float]) if heartbeat is not None else {}
            entries, _ = await self._store.list(STANDINGS)
            stored = {entry.key.removeprefix(STANDINGS): msgspec.json.decode(entry.value, type=ScalingStatus) for entry in entries}
            self._found = {name: msgspec.structs.replace(one, at=max(one.at, confirmed.get(name, 0))) for name, one in stored.items()}
            self._read_at = self._now()
        return {name: one for name, one in self._found.items() if self._wall() - one.at <= OLD_S}


def in_namespace(statuses: dict[str, ScalingStatus], namespace: str) -> dict[str, ScalingStatus]:
    """Return the statuses that an autoscaler in this namespace may follow. There, SERVICE also stands for SERVICE.NAMESPACE."""
    found = {name: one for name, one in statuses.items() if not namespace or not one.namespaces or namespace in one.namespaces}
    suffix = f".{namespace}"
    return found | {name.removesuffix(suffix): one for name, one in found.items() if name.endswith(suffix)}
