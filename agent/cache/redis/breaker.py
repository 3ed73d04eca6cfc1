"""Circuit breaker for a Redis node, with injected time and randomness.

It opens within a second of failure even at low traffic. Concurrent failures count once, so a single server pause does not open it. Only
a probe ends the open state, and the backoff grows if it reopens soon.
"""

from collections.abc import Callable
from typing import Final

from agent.cache.redis.interfaces import Reason
from agent.core.backoff import exponential_delay_s

CLOSED: Final = 0
OPEN: Final = 1
HALF_OPEN: Final = 2
STATE_NAMES: Final = ("closed", "open", "half-open")

WINDOW_SLOTS: Final = 10
SLOT_S: Final = 0.1
SPAN_S: Final = 0.65
"""Two consecutive failures that span this long open the breaker. Must be at most 2/3 s, or a third could end after one second."""
LEVEL_MAX: Final = 20
FAILURES_MAX: Final = 3
"""Consecutive failures of non-overlapping calls that open the breaker."""
FAILED_SHARE: Final = 0.5
"""The share of failed calls in the last second that opens the breaker, given at least CALLS_MIN calls."""
CALLS_MIN: Final = 20
BACKOFF_S: Final = 0.25
"""The delay before the first probe. It doubles after each failed probe, and is jittered so that agents do not reconnect together."""
BACKOFF_S_MAX: Final = 5.0
TRIALS: Final = 3
"""After a successful probe: the concurrent calls allowed, and the successes that close the breaker."""


class Breaker:
    """The breaker for one node's reads or writes. `random` returns a number in [0, 1)."""

    def __init__(self, random: Callable[[], float]) -> None:
        self.state = CLOSED
        self.why: Reason | None = None
        """The reason it opened, or None while closed."""
        self.opened = 0
        """How often it has opened."""
        self.until = 0.0
        """While it is open: when the next probe is due."""
        self._random = random
        self._epoch = 1
        self._level = 0
        self._closed_at = float("-inf")
        self._in_a_row = 0
        self._streak_started_at = 0.0
        self._counted_at = 0.0
        self._trials_out = 0
        self._trials_good = 0
        self._calls = [0] * WINDOW_SLOTS
        self._failures = [0] * WINDOW_SLOTS
        self._slot_number = 0

    def admit(self) -> int:
        """Return a ticket to pass back with the call's result, or 0 if the call is rejected."""
        if self.state == CLOSED:
            return self._epoch
        if self.state == OPEN or self._trials_out >= TRIALS:
            return 0
        self._trials_out += 1
        return self._epoch

    def record_success(self, ticket: int, now: float) -> bool:
        """Record a success and return whether the state changed. Tickets from before the last state change are ignored."""
        if ticket != self._epoch:
            return False
        if self.state == CLOSED:
            self._in_a_row = 0
            self._calls[self._slot(now)] += 1
            return False
        return self._trial_good(now)

    def record_failure(self, ticket: int, now: float, began: float, reason: Reason) -> bool:
        """Record the failure of a call started at `began`, and return whether the state changed."""
        if ticket != self._epoch:
            return False
        if self.state == HALF_OPEN:
            self._open(now, reason)
            return True
        if self._in_a_row == 0:
            self._streak_started_at = began
        if self._in_a_row == 0 or began >= self._counted_at:
            self._in_a_row += 1
            self._counted_at = now
        slot = self._slot(now)
        self._calls[slot] += 1
        self._failures[slot] += 1
        if self._in_a_row >= FAILURES_MAX or self._spans(now) or self._share_reached():
            self._open(now, reason)
            return True
        return False

    def record_shared_failure(self, now: float, began: float, reason: Reason) -> bool:
        """Record a failure seen by the node's other breaker that also applies to this one."""
        return self.state == CLOSED and self.record_failure(self._epoch, now, began, reason)

    def gave_up(self, ticket: int) -> None:
        """Release the ticket of a cancelled call."""
        if ticket == self._epoch and self.state == HALF_OPEN:
            self._trials_out = max(self._trials_out - 1, 0)

    def trip(self, now: float, reason: Reason) -> bool:
        """Force the breaker open and return whether the state changed."""
        if self.state == OPEN:
            return False
        self._open(now, reason)
        return True

    @property
    def needs_probe(self) -> bool:
        """Whether the breaker is still closed after a failed call, which warrants a probe."""
        return self.state == CLOSED and self._in_a_row > 0

    def probe_due(self, now: float) -> bool:
        return self.state == HALF_OPEN or (self.state == OPEN and now >= self.until)

    def record_probe(self, now: float, began: float, reason: Reason | None) -> bool:
        """Record a probe's result (None for success) and return whether the state changed."""
        if self.state == CLOSED:
            if reason is None:
                return self.record_success(self._epoch, now)
            return self.record_failure(self._epoch, now, began, reason)
        if reason is not None:
            before = self.state
            self._open(now, reason)
            return before != OPEN
        if self.state == HALF_OPEN:
            self._trials_out += 1
            return self._trial_good(now)
        self.state = HALF_OPEN
        self._epoch += 1
        self._trials_out = 0
        self._trials_good = 1
        return self._close_if_good(now) or True

    def _trial_good(self, now: float) -> bool:
        self._trials_out = max(self._trials_out - 1, 0)
        self._trials_good += 1
        return self._close_if_good(now)

    def _close_if_good(self, now: float) -> bool:
        if self._trials_good < TRIALS:
            return False
        self.state = CLOSED
        self.why = None
        self._epoch += 1
        self._closed_at = now
        self._in_a_row = 0
        self._calls = [0] * WINDOW_SLOTS
        self._failures = [0] * WINDOW_SLOTS
        return True

    def _open(self, now: float, reason: Reason) -> None:
        if self.state == CLOSED:
            self.opened += 1
            if now - self._closed_at >= BACKOFF_S_MAX:
                self._level = 0
        pause = exponential_delay_s(BACKOFF_S, BACKOFF_S_MAX, self._level)
        self._level = min(self._level + 1, LEVEL_MAX)
        self.state = OPEN
        self.why = reason
        self.until = now + pause * (0.5 + 0.5 * self._random())
        self._epoch += 1

    def _spans(self, now: float) -> bool:
        return self._in_a_row >= 2 and now - self._streak_started_at >= SPAN_S

    def _share_reached(self) -> bool:
        calls = sum(self._calls)
        return calls >= CALLS_MIN and sum(self._failures) >= FAILED_SHARE * calls

    def _slot(self, now: float) -> int:
        """Expire old window slots and return the current one."""
        number = int(now / SLOT_S)
        steps = number - self._slot_number
        if steps < 0 or steps >= WINDOW_SLOTS:
            self._calls = [0] * WINDOW_SLOTS
            self._failures = [0] * WINDOW_SLOTS
        else:
            for at in range(self._slot_number + 1, number + 1):
                self._calls[at % WINDOW_SLOTS] = 0
                self._failures[at % WINDOW_SLOTS] = 0
        self._slot_number = number
        return number % WINDOW_SLOTS
