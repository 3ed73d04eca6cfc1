"""Keeps trying to join every discovered address that is not a live member.

This heals a partition even after the two sides have forgotten each other, provided some source lists members of both.
"""

import asyncio
from collections.abc import Callable, Iterable
from typing import Final

from agent.cluster.discovery import BACKOFF_MAX_S, backoff_s
from agent.cluster.swim.io import JoinEnded
from agent.core.host_port import Place
from agent.runtime.ticks import IDLE_TICK_S, until_tick

TICK_S: Final = 0.25
AT_ONCE_MAX: Final = 8
"""Maximum concurrent joins. Each is a push/pull, so one success reveals the other members."""
SETTLE_S: Final = 5.0
"""Time for a joined member to appear in the member list before its address is tried again."""

REFUSED_AFTER: Final = 6
"""Consecutive join failures before an address is reported. A few are normal when agents start together."""


class _JoinState:
    def __init__(self) -> None:
        self.failures = 0
        self.reason = ""
        self.due = 0.0
        self.in_flight = False
        self.has_answered = False
        """The last join has succeeded."""


class Joiner:
    """Schedules joins. `join` starts one, whose result must be passed to `on_ended`.

    `members` returns the addresses of the live members, including this one.
    """

    def __init__(
        self,
        join: Callable[[Place], None],
        members: Callable[[], Iterable[Place]],
        clock: Callable[[], float],
        uniform: Callable[[], float],
    ) -> None:
        self._join = join
        self._members = members
        self._clock = clock
        self._uniform = uniform
        self._found: dict[str, tuple[Place, ...]] = {}
        self._joins: dict[Place, _JoinState] = {}
        self.attempts = 0
        self.failures = 0

    def on_found(self, source: str, addresses: tuple[Place, ...]) -> None:
        """Replace a source's addresses."""
        self._found[source] = addresses

    def on_ended(self, ended: JoinEnded) -> None:
        """Record the result of a join."""
        attempt = self._joins.get(ended.place)
        if attempt is None:
            return
        attempt.in_flight = False
        attempt.has_answered = not ended.reason
        if ended.reason:
            self.failures += 1
            attempt.failures += 1
            attempt.reason = ended.reason
            attempt.due = self._clock() + backoff_s(attempt.failures, self._uniform())
        else:
            attempt.failures = 0
            attempt.due = self._clock() + SETTLE_S + BACKOFF_MAX_S * self._uniform() * 0.1

    def refused(self) -> tuple[Place, str] | None:
        """Return the first address that keeps rejecting joins, with the reason."""
        return min(((address, each.reason) for address, each in self._joins.items() if each.failures >= REFUSED_AFTER), default=None)

    def silent(self) -> list[Place]:
        """The discovered addresses that are no member's, and have not answered a join."""
        wanted = {address for addresses in self._found.values() for address in addresses} - set(self._members())
        return sorted(address for address in wanted if address not in self._joins or not self._joins[address].has_answered)

    def has_tried_all(self) -> bool:
        """Whether a join of every discovered address has ended."""
        return all(address in self._joins and self._joins[address].failures for address in self.silent())

    def tick(self) -> None:
        """Start the joins that are due."""
        now = self._clock()
        wanted = {address for addresses in self._found.values() for address in addresses} - set(self._members())
        for address in [address for address in self._joins if address not in wanted and not self._joins[address].in_flight]:
            del self._joins[address]
        in_flight = sum(attempt.in_flight for attempt in self._joins.values())
        # Break ties randomly, or all agents would try the same, possibly dead, addresses first.
        due = sorted((self._joins[address].due if address in self._joins else 0.0, self._uniform(), address) for address in wanted)
        for when, _, address in due:
            if when > now or in_flight >= AT_ONCE_MAX:
                break
            attempt = self._joins.setdefault(address, _JoinState())
            if not attempt.in_flight:
                attempt.in_flight = True
                in_flight += 1
                self.attempts += 1
                self._join(address)

    async def run(self) -> None:
        """Tick until cancelled."""
        while True:
            self.tick()
            has_joined_all = any(self._found.values()) and not self._joins
            interval_s = IDLE_TICK_S if has_joined_all else TICK_S
            await asyncio.sleep(until_tick(asyncio.get_running_loop().time(), interval_s))
