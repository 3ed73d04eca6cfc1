"""Measures how often in-flight commands conflict, to predict whether the fast path would help.

Inspecting a command's keys costs microseconds, so only part of the traffic is sampled.
"""

from collections import deque
from typing import Final

from agent.consensus.machine.envelope import TICK
from agent.consensus.machine.footprints import keys_in
from agent.consensus.machine.registry import Registry
from agent.consensus.raft.fast.keys import Pending

COMMANDS_MAX: Final = 4_096
"""Commands per sampling period."""


class Conflicts:
    """`commands` counts the sampled commands and `found` the conflicting ones. Both are cumulative."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self.commands = 0
        self.found = 0
        self._until = 0.0
        self._in_flight_s = 0.0
        self._left = 0
        self._pending = Pending(0)
        self._recent: deque[float] = deque()
        """Start times of the in-flight commands. The first has number `_done + 1`."""
        self._done = 0

    def open(self, now: float, seconds: float, in_flight_s: float) -> None:
        """Sample for `seconds`, treating each command as in flight for `in_flight_s`."""
        self._until, self._in_flight_s, self._left = now + seconds, in_flight_s, COMMANDS_MAX
        self._pending, self._done = Pending(0), 0
        self._recent.clear()

    def note(self, command: bytes, now: float) -> None:
        """Record a submitted command."""
        if now >= self._until or not self._left or command == TICK:
            return
        recent = self._recent
        while recent and recent[0] < now - self._in_flight_s:
            recent.popleft()
            self._done += 1
        keys = keys_in(self._registry, command)
        self._left -= 1
        self.commands += 1
        self.found += bool(recent) if keys is None else self._pending.conflicts(keys, self._done)
        recent.append(now)
        self._pending.add(keys, self._done + len(recent), self._done)
