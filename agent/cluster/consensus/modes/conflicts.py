"""Measures how often in-flight commands conflict, to predict whether the fast path would help.

Inspecting a command's keys costs microseconds, so only part of the traffic is sampled.
"""

from collections import deque
from typing import Final

from agent.core.machine.envelope import TICK
from agent.core.machine.footprints import keys_in
from agent.core.machine.registry import Registry
from agent.core.raft.fast.keys import Pending

COMMANDS_MAX: Final = 4_096
"""Of one look."""


class Conflicts:
    """`commands`, `found`: since the start; how many were looked at, and how many of them were in conflict."""

    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self.commands = 0
        self.found = 0
        self._until = 0.0
        self._under_way_s = 0.0
        self._left = 0
        self._pending = Pending(0)
        self._recent: deque[float] = deque()
        """When those began that are under way; the first is `_done + 1`."""
        self._done = 0

    def open(self, now: float, seconds: float, under_way_s: float) -> None:
        """Look for so long. A command counts as under way for `under_way_s`."""
        self._until, self._under_way_s, self._left = now + seconds, under_way_s, COMMANDS_MAX
        self._pending, self._done = Pending(0), 0
        self._recent.clear()

    def note(self, command: bytes, now: float) -> None:
        """A command begins."""
        if now >= self._until or not self._left or command == TICK:
            return
        recent = self._recent
        while recent and recent[0] < now - self._under_way_s:
            recent.popleft()
            self._done += 1
        keys = keys_in(self._registry, command)
        self._left -= 1
        self.commands += 1
        self.found += bool(recent) if keys is None else self._pending.conflicts(keys, self._done)
        recent.append(now)
        self._pending.add(keys, self._done + len(recent), self._done)
