"""Health-checks the local application's services and decides which to announce to the cluster."""

import asyncio
from collections.abc import Callable
from typing import NamedTuple

from agent.proxy.config import Announcement
from agent.proxy.routing.config import HealthCheck
from agent.proxy.routing.endpoint import EndpointSpec
from agent.proxy.upstream.health import JITTER, Streak, probe

EAGER_S = 0.5
"""Check interval until the first success, while the application is still starting."""


class _Watch(NamedTuple):
    """The health check state of one announcement."""

    announcement: Announcement
    spec: EndpointSpec
    streak: Streak
    task: asyncio.Task[None]


class Announcer:
    """Health-checks each announcement. `changed` is called when the announced set changes. `random` returns a number in [0, 1]."""

    def __init__(self, changed: Callable[[], None], random: Callable[[], float]) -> None:
        self._changed = changed
        self._random = random
        self._watches: list[_Watch] = []
        self._withdrawn = False

    def install(self, announcements: list[tuple[Announcement, EndpointSpec]]) -> None:
        """Replace the announcements. Unchanged ones keep their health state."""
        kept: list[_Watch] = []
        for announcement, spec in announcements:
            watch = next((one for one in self._watches if one.announcement == announcement), None)
            if watch is None:
                streak = Streak(good=False)
                watch = _Watch(announcement, spec, streak, asyncio.create_task(self._check(announcement.health, spec, streak)))
            kept.append(watch)
        for watch in self._watches:
            if watch not in kept:
                watch.task.cancel()
        self._watches = kept
        self._changed()

    def healthy(self) -> list[tuple[Announcement, EndpointSpec]]:
        """Return the services to announce now."""
        return [] if self._withdrawn else [(one.announcement, one.spec) for one in self._watches if one.streak.good]

    def rows(self) -> list[tuple[Announcement, bool]]:
        """Return each announcement and whether it is currently published."""
        return [(one.announcement, one.streak.good and not self._withdrawn) for one in self._watches]

    def failing(self) -> list[Announcement]:
        """Return the announcements that are failing their check or have not passed it yet."""
        return [one.announcement for one in self._watches if not one.streak.good]

    def withdraw(self) -> bool:
        """Withdraw all announcements and return whether any were published."""
        was_announced = bool(self.healthy())
        self._withdrawn = True
        self._changed()
        return was_announced

    def reinstate(self) -> None:
        self._withdrawn = False
        self._changed()

    def stop(self) -> None:
        for watch in self._watches:
            watch.task.cancel()

    async def _check(self, check: HealthCheck, spec: EndpointSpec, streak: Streak) -> None:
        eager = True
        while True:
            good = await probe(spec, check)
            if eager and good:
                eager = False
                streak.good = True
                self._changed()
            elif good is not None and streak.add(good, check):
                self._changed()
            wait_s = min(check.interval, EAGER_S) if eager else check.interval
            await asyncio.sleep(wait_s * (1.0 + JITTER * (2.0 * self._random() - 1.0)))
