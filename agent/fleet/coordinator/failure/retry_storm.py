"""Detects retries that multiply load without helping.

A retry budget always allows a few concurrent retries, so a chain of services that fail fast still multiplies requests at each hop.
"""

from typing import Final

REQUESTS_MIN: Final = 20
FAILING: Final = 0.5
STALE_S: Final = 30.0


class StormDetector:
    """Judges each run of at least `REQUESTS_MIN` requests to one service."""

    def __init__(self) -> None:
        self.storm = False
        self._mark = (0.0, 0, 0, 0)

    def observe(self, now: float, requests: int, errors: int, retries: int) -> bool:
        """Takes cumulative counts. Returns whether retries should be suspended."""
        since, old_requests, old_errors, old_retries = self._mark
        count = requests - old_requests
        if count >= REQUESTS_MIN:
            self.storm = errors - old_errors >= FAILING * count and (self.storm or retries - old_retries >= FAILING * count)
        elif count < 0 or now - since > STALE_S:
            self.storm = False
        else:
            return self.storm
        self._mark = now, requests, errors, retries
        return self.storm
