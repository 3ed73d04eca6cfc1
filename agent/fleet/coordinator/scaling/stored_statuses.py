"""Tracks the statuses that this leader has stored, so that it writes only changes.

One heartbeat key confirms all unchanged statuses. The leader's lease cannot replace it: a lease stays alive while an evaluation
hangs or the store rejects writes, and the decision must then expire.
"""

import asyncio
from contextlib import suppress
from math import isclose
from typing import Final

import msgspec

from agent.fleet.coordinator.scaling.policy import ScalingStatus
from agent.fleet.coordinator.scaling.status_cache import HEARTBEAT
from agent.fleet.coordinator.store.interfaces import Store, StoreError, Term

HEARTBEAT_S: Final = 20.0
"""Added to the longest evaluation interval (60 s), this must stay below `status_cache.OLD_S`."""
TOLERANCE: Final = 0.05
"""A smaller relative change of an estimate is not stored."""
ESTIMATE_INTERVAL_S: Final = 15.0
"""Minimum time between writes that change only estimates."""


class StoredStatuses:
    def __init__(self) -> None:
        self._statuses: dict[str, ScalingStatus] = {}
        self._confirmed: dict[str, float] = {}

    def record(self, service: str, status: ScalingStatus) -> None:
        self._statuses[service] = status
        self._confirmed[service] = status.at

    def forget(self, service: str) -> None:
        """Make the next evaluation write. The last confirmation stays until the next heartbeat."""
        self._statuses.pop(service, None)

    def confirm(self, service: str, status: ScalingStatus) -> bool:
        """Whether the stored status still holds. If so, the next heartbeat renews it."""
        stored = self._statuses.get(service)
        if stored is None or _changed(stored, status):
            return False
        self._confirmed[service] = status.at
        return True

    async def send_heartbeats(self, store: Store, term: Term) -> None:
        sent: dict[str, float] = {}
        while True:
            await asyncio.sleep(HEARTBEAT_S)
            confirmed = self._confirmed
            self._confirmed = {service: confirmed[service] for service in self._statuses}
            if confirmed != sent:
                with suppress(StoreError):
                    await store.commit({HEARTBEAT: msgspec.json.encode(confirmed)}, term=term)
                    sent = confirmed


def _changed(old: ScalingStatus, new: ScalingStatus) -> bool:
    if _decided(old) != _decided(new):
        return True
    drifted = _differs(old.predicted_load, new.predicted_load) or _differs(old.replica_capacity, new.replica_capacity)
    return drifted and abs(new.at - old.at) >= ESTIMATE_INTERVAL_S


def _decided(status: ScalingStatus) -> tuple[object, ...]:
    """The fields that are decisions, and not estimates."""
    return status.current, status.replicas, status.pools, status.pending_replicas, status.history


def _differs(old: float | None, new: float | None) -> bool:
    return old != new if old is None or new is None else not isclose(old, new, rel_tol=TOLERANCE)
