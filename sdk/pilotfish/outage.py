"""Tracks for how long a watch or an observer has been unable to learn of changes."""

import logging
import time

from pilotfish.errors import Unavailable

_log = logging.getLogger("pilotfish")


class Outage:
    """`subject` names the stream in messages. With `limit_s`, `check` raises once an outage has lasted that long."""

    def __init__(self, subject: str, limit_s: float | None) -> None:
        self._subject = subject
        self._limit_s = limit_s
        self._began: float | None = None
        self._cause = ""

    @property
    def is_ongoing(self) -> bool:
        return self._began is not None

    @property
    def left_s(self) -> float | None:
        """The time until `check` raises, or None if it will not."""
        if self._began is None or self._limit_s is None:
            return None
        return max(self._began + self._limit_s - time.monotonic(), 0.0)

    def begin(self, cause: str) -> None:
        self._cause = cause
        if self._began is None:
            self._began = time.monotonic()

    def end(self) -> None:
        self._began = None

    def on_event(self, event: str) -> None:
        """Handle the agent's own reports."""
        if event == "interrupted":
            self.begin("the agent has lost its leader")
            _log.warning("%s is interrupted: %s", self._subject, self._cause)
        elif event == "resumed":
            self.end()

    def check(self) -> None:
        if self.left_s == 0.0:
            self.end()
            raise Unavailable(f"{self._subject} has been interrupted for {self._limit_s:g} s: {self._cause}", "interrupted")
