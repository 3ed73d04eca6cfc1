"""Tells a demo's main loop that a signal has asked it to stop."""

import signal
import time
from typing import Final

POLL_S: Final = 0.05


class StopSignals:
    """Records SIGINT, SIGTERM and SIGHUP.

    The handler takes no lock, because Python runs it in the main thread, which may hold that lock. A handler that sets a `threading.Event`
    deadlocks when it interrupts the event's `wait`.
    """

    def __init__(self) -> None:
        self.received = False

    def install(self) -> None:
        """Handle the signals from now on. Call from the main thread."""
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, self._record)

    def wait(self, timeout_s: float) -> bool:
        """Wait for a signal until the timeout. Return whether one has arrived."""
        deadline = time.monotonic() + timeout_s
        while not self.received:
            remaining_s = deadline - time.monotonic()
            if remaining_s <= 0:
                break
            time.sleep(min(remaining_s, POLL_S))
        return self.received

    def _record(self, *_: object) -> None:
        self.received = True
