"""Declares the manager's performance targets to the agent, whose metrics pass them on to the alert rules."""

import asyncio
import logging
from collections.abc import Mapping
from typing import Final

from pilotfish.admin import Admin
from pilotfish.errors import SidecarError

RENEW_S: Final = 60.0
"""The agent forgets them after five minutes, and when it restarts."""
TIMEOUT_S: Final = 3.0
_CONSOLE_ONLY: Final = {"cache_hit_rate": "target_cache_hit_rate", "replication_lag_ms": "max_replication_lag_ms"}
_log = logging.getLogger("pilotfish.distributed")


def objectives_of(targets: Mapping[str, float]) -> dict[str, float]:
    """The body of `POST /objectives`. Of the two targets for availability, the stricter counts."""
    objectives = {field: targets[name] for field, name in _CONSOLE_ONLY.items() if name in targets}
    if "min_availability" in targets or "max_failure_rate" in targets:
        objectives["availability"] = max(targets.get("min_availability", 0.0), 100 - targets.get("max_failure_rate", 100.0))
    if "max_latency_ms" in targets:
        objectives["latency_ms"] = targets["max_latency_ms"]
    return objectives


class ObjectiveDeclaration:
    """Its methods run on the portal's event loop. A failure is logged once, and never raised."""

    def __init__(self, admin: Admin, objectives: Mapping[str, float]) -> None:
        self._admin = admin
        self._objectives = dict(objectives)
        self._has_warned = False
        self._renewal: asyncio.Task[None] | None = None

    async def start(self) -> None:
        await self._declare()
        self._renewal = asyncio.create_task(self._renew())

    async def stop(self) -> None:
        if self._renewal is not None:
            self._renewal.cancel()
            await asyncio.wait([self._renewal])

    async def _renew(self) -> None:
        while True:
            await asyncio.sleep(RENEW_S)
            await self._declare()

    async def _declare(self) -> None:
        try:
            await self._admin.post("/objectives", self._objectives, TIMEOUT_S)
            self._has_warned = False
        except SidecarError as error:
            if not self._has_warned:
                _log.warning("Pilotfish: performance_targets raise no alerts, because the agent has not accepted them: %s", error)
            self._has_warned = True
