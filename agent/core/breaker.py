"""Circuit breaker: closed, open, half-open (Nygard, Release It!; the rules of resilience4j's time-based window)."""

from typing import Final

from agent.core.breaker_config import Breaker
from agent.core.statuses import BreakerState

CLOSED: Final = 0
OPEN: Final = 1
HALF_OPEN: Final = 2
STATE_NAMES: Final[tuple[BreakerState, ...]] = ("closed", "open", "half-open")

SLOTS: Final = 10
"""Number of buckets in the sliding window."""
SLOW_CONNECT_S: Final = 0.5
"""A connection that fails sooner than this already fails fast, so refusing the call instead would only delay recovery."""
SLOW_SHARE: Final = 0.5
"""The share of slow calls that opens the breaker."""


class CircuitBreaker:
    """Counts calls in a sliding window and refuses them while too many fail or are slow."""

    def __init__(self, config: Breaker) -> None:
        self.config = config
        self.enabled = config.enabled
        configured = bool(config.explicit() - {"failures"})
        self.counts_errors: bool = config.failures == "errors" or (config.failures == "auto" and configured)
        """False: only failed connections count."""
        self._is_default: bool = not config.is_present()
        self.advisory: bool = self._is_default
        """Whether it only steers calls to other endpoints, and refuses none: by default, or while connections fail quickly."""
        self._slow_call_s: float = config.slow_call
        self.state = CLOSED
        self.opened = 0
        """How often it has opened."""
        self.open_until = 0.0
        self.probes_out = 0
        self.probes_ok = 0
        self._slot_s = config.window / SLOTS if config.window > 0 else 1.0
        self._calls = [0] * SLOTS
        self._failures = [0] * SLOTS
        self._slow = [0] * SLOTS
        self._slot = 0
        self._slot_number = 0

    def inherit(self, old: CircuitBreaker) -> None:
        """Keep an open or half-open state across a reload. The window starts empty."""
        if self.enabled and old.enabled:
            self.state = old.state
            self.open_until = old.open_until
            self.opened = old.opened
            self.advisory = self._is_default or (old.advisory and not self.counts_errors)

    def allow(self, now: float) -> bool:
        """Return whether a call is allowed. While half-open, each allowed call is a probe and must end with `record` or `release`."""
        if self.state == CLOSED or not self.enabled:
            return True
        if self.state == OPEN:
            if now < self.open_until:
                return False
            self.state = HALF_OPEN
            self.probes_out = 0
            self.probes_ok = 0
        if self.probes_out + self.probes_ok >= self.config.probes:
            return False
        self.probes_out += 1
        return True

    def half_open_on_reports(self, now: float) -> bool:
        """Go half-open because of peers' reports. Returns False if the breaker is not closed or has local calls in its window."""
        if not self.enabled or self.state != CLOSED or self.rates(now)[0] > 0:
            return False
        self.state = HALF_OPEN
        self.probes_out = 0
        self.probes_ok = 0
        return True

    def state_name(self, now: float) -> BreakerState:
        """Return the state as the next call would find it. `state` stays open until a call comes."""
        return STATE_NAMES[HALF_OPEN if self.state == OPEN and now >= self.open_until else self.state]

    def could_allow(self, now: float) -> bool:
        """Like `allow`, without reserving a probe slot."""
        if self.state == CLOSED or not self.enabled:
            return True
        if self.state == OPEN:
            return now >= self.open_until
        return self.probes_out + self.probes_ok < self.config.probes

    def record(self, now: float, ok: bool, latency_s: float) -> bool:
        """Record a finished call and return whether the state changed."""
        if not self.enabled:
            return False
        config = self.config
        slow = latency_s > self._slow_call_s > 0.0
        if self.state == HALF_OPEN:
            return self._record_probe(now, ok and not slow)
        if self.state == OPEN:
            return False
        number = int(now / self._slot_s)
        if number != self._slot_number:
            self._advance(number)
        slot = self._slot
        self._calls[slot] += 1
        if ok and not slow:
            return False
        if not ok:
            self._failures[slot] += 1
        if slow:
            self._slow[slot] += 1
        calls = sum(self._calls)
        if calls < config.requests_min:
            return False
        if sum(self._failures) >= config.error_rate * calls or (slow and sum(self._slow) >= SLOW_SHARE * calls):
            self._open(now)
            return True
        return False

    def admits(self, now: float) -> bool:
        """`allow` for a call that has no alternative."""
        return self.advisory or self.allow(now)

    def record_failure(self, now: float, unreachable: bool, latency_s: float) -> bool:
        """A call failed, which counts according to `Breaker.failures`. True when the state changed."""
        if unreachable and not self.counts_errors:
            self.advisory = self._is_default or latency_s < SLOW_CONNECT_S
        return self.record(now, not unreachable and not self.counts_errors, latency_s)

    def connected(self) -> bool:
        """A new connection succeeded. True if that closes the breaker, which need not wait for a slow response."""
        if self.state == CLOSED or self.counts_errors or self._slow_call_s > 0.0:
            return False
        self.state = CLOSED
        self.probes_out = 0
        self._clear()
        return True

    def release(self) -> None:
        """Free the slot of a probe that ended without a result, as when the client disconnects."""
        if self.state == HALF_OPEN and self.probes_out > 0:
            self.probes_out -= 1

    def rates(self, now: float) -> tuple[int, int, int]:
        """Calls, failures and slow calls in the window."""
        number = int(now / self._slot_s)
        if number != self._slot_number:
            self._advance(number)
        return sum(self._calls), sum(self._failures), sum(self._slow)

    def _record_probe(self, now: float, ok: bool) -> bool:
        if self.probes_out > 0:
            self.probes_out -= 1
        if not ok:
            self._open(now)
            return True
        self.probes_ok += 1
        if self.probes_ok >= self.config.probes:
            self.state = CLOSED
            self._clear()
            return True
        return False

    def _open(self, now: float) -> None:
        self.state = OPEN
        self.opened += 1
        self.open_until = now + self.config.open_for
        self._clear()

    def _clear(self) -> None:
        for index in range(SLOTS):
            self._calls[index] = 0
            self._failures[index] = 0
            self._slow[index] = 0

    def _advance(self, number: int) -> None:
        steps = number - self._slot_number
        if steps >= SLOTS or steps < 0:
            self._clear()
        else:
            for step in range(1, steps + 1):
                index = (self._slot_number + step) % SLOTS
                self._calls[index] = 0
                self._failures[index] = 0
                self._slow[index] = 0
        self._slot_number = number
        self._slot = number % SLOTS
