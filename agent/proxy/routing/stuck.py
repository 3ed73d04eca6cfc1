"""Evidence that calls to a stuck operation hold workers which the application's other routes need, and the limit that frees them.

The number of workers is unknown, but in a cascade they all wait for the same service. The limit, a bulkhead, is then half of the requests
that are waiting. Timeouts alone do not show a cascade: healthy clients abandon long polls, and an asynchronous application has no workers
to run out of. So the application must have stalled as well, and only the stuck operations are limited.
"""

from math import inf
from typing import Final

from agent.proxy.routing.config import Concurrency
from agent.proxy.routing.stall import Baseline, StallDetector, operation_of

EVIDENCE: Final = 20
"""How many calls must fail slowly, with no success of their operations in between."""
STUCK_AFTER: Final = 3
"""An operation is stuck once this many of its own calls in a row have."""
HARMLESS_ROUNDS: Final = 3
"""The application must stay prompt through this many times `EVIDENCE` failures: during the first, its last workers may still be free."""


class StuckEvidence:
    """`now` is monotonic seconds, and `waiting` is the number of requests that have no response head yet."""

    def __init__(self, config: Concurrency) -> None:
        self.limit = inf
        self.baseline = Baseline(config)
        self._lasts_s: float = config.rtt_window
        self._until = 0.0
        self._failures: dict[int, int] = {}
        """Slow failures in a row, for each operation that used to be prompt."""
        self._usual_waiting = 0.0
        self._harmless_waiting = 0
        """The most requests that have waited in vain while the application still answered promptly."""
        self._application_responses = 0
        """The application's prompt responses at the first failure since the last judgement."""
        self._harmless_rounds = 0
        self._counted = 0
        self._waiting_sum = 0
        self._waiting_peak = 0

    def refuses(self, waiting: int, target: bytes) -> bool:
        return waiting >= self.limit and self._failures.get(operation_of(target), 0) >= STUCK_AFTER

    def answered(self, latency_s: float, waiting: int, target: bytes) -> None:
        if self._failures:
            self._forget(operation_of(target))
        baseline = self.baseline
        if not baseline.is_slow(latency_s):
            baseline.record_prompt(latency_s, target)
            if not self._failures:
                self._usual_waiting += baseline.weight() * (waiting - self._usual_waiting)

    def failed(self, now: float, latency_s: float, waiting: int, target: bytes, application: StallDetector) -> None:
        baseline = self.baseline
        if baseline.responses < EVIDENCE or not baseline.is_slow(latency_s):
            return
        operation = operation_of(target)
        if operation not in baseline.operations:
            return
        self._failures[operation] = self._failures.get(operation, 0) + 1
        self._until = now + self._lasts_s
        if self.limit == inf:
            self._count(now, waiting, application)

    def tick(self, now: float) -> None:
        if self._failures and now >= self._until:
            self._reset()

    def _forget(self, operation: int) -> None:
        """The operation has succeeded."""
        if self._failures.pop(operation, 0):
            self._counted = 0
            if max(self._failures.values(), default=0) < STUCK_AFTER:
                self._reset()

    def _reset(self) -> None:
        self.limit = inf
        self._failures.clear()
        self._counted = self._harmless_waiting = self._harmless_rounds = 0

    def _count(self, now: float, waiting: int, application: StallDetector) -> None:
        if not self._counted:
            self._waiting_sum = self._waiting_peak = 0
            self._application_responses = application.baseline.responses
        self._counted += 1
        self._waiting_sum += waiting
        self._waiting_peak = max(self._waiting_peak, waiting)
        if self._counted < EVIDENCE:
            return
        self._counted = 0
        if application.is_stalled(now, waiting):
            self._impose(self._waiting_sum // EVIDENCE)
        is_harmless = application.baseline.responses > self._application_responses and not application.has_queue(waiting)
        self._harmless_rounds = self._harmless_rounds + 1 if is_harmless else 0
        if self._harmless_rounds >= HARMLESS_ROUNDS:
            self._harmless_waiting = max(self._harmless_waiting, self._waiting_peak)

    def _impose(self, waiting: int) -> None:
        # Callers that always keep this many requests open, as long polls do, have not piled up.
        needed = max(round(2 * self._usual_waiting), self._harmless_waiting, 1)
        if needed < waiting:
            self.limit = float(max(waiting // 2, needed))
