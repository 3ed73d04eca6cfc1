"""Retry budget and backoff (Envoy's retry_budget; full jitter after AWS's Exponential Backoff And Jitter)."""

from typing import Final

from agent.core.backoff import exponential_delay_s

FUTILE_MAX: Final = 3
PROBE_EVERY: Final = 10
FUTILE_LASTS_S: Final = 60.0


class RetryBudget:
    """Limits in-flight retries and hedges to a fraction of in-flight requests, with a fixed minimum."""

    def __init__(self, share: float, at_least: int) -> None:
        self.share = share
        self.at_least = at_least
        self.active = 0
        """In-flight requests, updated by the cluster."""
        self.spent = 0
        """In-flight retries and hedges."""

    def try_start(self) -> bool:
        """Reserve a slot and return whether one was available."""
        if self.spent < self.at_least or self.spent < self.share * self.active:
            self.spent += 1
            return True
        return False

    def finish(self) -> None:
        if self.spent > 0:
            self.spent -= 1


class RetryEvidence:
    """Whether it helps to repeat requests that an endpoint has worked on. If they fail everywhere, a retry only takes another worker.

    Once `FUTILE_MAX` retries in a row have failed, only one failure in `PROBE_EVERY` is retried, until one of those succeeds.
    """

    def __init__(self) -> None:
        self._futile = 0
        self._skipped = 0
        self._failed_at = 0.0

    def allows_retry(self, now: float) -> bool:
        """Call once for each attempt that has failed."""
        if now - self._failed_at > FUTILE_LASTS_S:
            self._futile = 0
        self._failed_at = now
        if self._futile < FUTILE_MAX:
            return True
        self._skipped = (self._skipped + 1) % PROBE_EVERY
        return self._skipped == 0

    def record(self, *, helped: bool) -> None:
        """Record the result of a retry that `allows_retry` let through."""
        self._futile = 0 if helped else self._futile + 1


def full_jitter_s(base_s: float, max_s: float, attempt: int, random_u32: int) -> float:
    """A delay between 0 and base × 2ⁿ⁻¹, at most `max_s`. attempt: 1 for the first retry."""
    return exponential_delay_s(base_s, max_s, attempt - 1) * (random_u32 / 4_294_967_296.0)
