"""Publishes cluster events to subscribers."""

import time
from collections.abc import Callable
from typing import Any, Final

WATCHERS_MAX: Final = 64

Event = dict[str, Any]
"""Has the keys `at` (Unix seconds), `kind`, `member` and `detail`."""


class Events:
    """`emit` is cheap and never raises; a watcher is called on the loop and must not block."""

    def __init__(self) -> None:
        self.counts: dict[str, int] = {}
        self.faults = 0
        self._watchers: list[Callable[[Event], None]] = []

    def emit(self, kind: str, member: str, detail: str = "") -> None:
        """Publish an event. Kinds include join, update, suspect, refute, fail, leave, reap, conflict and key."""
        self.counts[kind] = self.counts.get(kind, 0) + 1
        event = {"at": round(time.time(), 3), "kind": kind, "member": member, "detail": detail}
        for watcher in tuple(self._watchers):
            try:
                watcher(event)
            except Exception:
                self.faults += 1

    def subscribe(self, watcher: Callable[[Event], None]) -> Callable[[], None]:
        """Add a watcher and return a function that removes it. Raises RuntimeError if there are too many."""
        if len(self._watchers) >= WATCHERS_MAX:
            raise RuntimeError(f"{WATCHERS_MAX} watch already")
        self._watchers.append(watcher)

        def unsubscribe() -> None:
            if watcher in self._watchers:
                self._watchers.remove(watcher)

        return unsubscribe
