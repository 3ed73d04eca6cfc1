"""Detects that the agent's own application has stalled, as it does when all its workers wait for one dependency.

One slow operation proves nothing: it may be a long poll or a long prompt. The application has stalled when several operations are slow,
including one that it used to answer promptly, and nothing is prompt. Even that may only mean that they all call the slow service, so
more requests must also wait in the application than it has waiting for that service.
"""

import re
from typing import Final

from agent.proxy.routing.config import Concurrency
from agent.proxy.routing.gradient import REMEASURE_S

SLOW_RESULTS_MIN: Final = 10
"""How many inbound requests in a row must be slow."""
QUEUE_FACTOR: Final = 1.25
SMOOTHING: Final = 0.02
SAMPLE_EVERY: Final = 16
"""After the first few, one in this many prompt responses has its operation remembered."""
OPERATIONS_MAX: Final = 64
TARGET_BYTES_MAX: Final = 256

_VARIABLE: Final = re.compile(rb"=[^&]*|/[^/?0-9]*+[0-9][^/?]*")
"""Each alternative starts with a literal, which lets the search skip ahead."""


def operation_of(target: bytes) -> int:
    """A hash of the request target without numeric IDs and query values."""
    return hash(_VARIABLE.sub(b"/", target[:TARGET_BYTES_MAX]))


class Baseline:
    """A server's usual latency, and the operations that it has answered promptly."""

    def __init__(self, config: Concurrency) -> None:
        self.responses = 0
        """The number of prompt responses so far."""
        self.operations: list[int] = []
        self._tolerance: float = config.tolerance
        self._slack_s: float = config.slack
        self.usual_s = 0.0

    def is_slow(self, latency_s: float) -> bool:
        return self.responses > 0 and latency_s > self._tolerance * self.usual_s + self._slack_s

    def weight(self) -> float:
        """The weight of the latest response in a moving average."""
        return max(1.0 / self.responses, SMOOTHING)

    def record_prompt(self, latency_s: float, target: bytes) -> None:
        self.responses += 1
        self.usual_s += self.weight() * (latency_s - self.usual_s)
        if self.responses <= SAMPLE_EVERY or self.responses % SAMPLE_EVERY == 0:
            operation = operation_of(target)
            if operation not in self.operations:
                self.operations.append(operation)
                del self.operations[:-OPERATIONS_MAX]


class StallDetector:
    """Watches the results of inbound requests. `now` is monotonic seconds."""

    def __init__(self) -> None:
        config = Concurrency()
        self.baseline = Baseline(config)
        self._until = 0.0
        self._slow = 0
        self._waiting = 0
        """The inbound requests that were waiting at the latest result."""
        self._first_operation = 0
        self._several_operations = False

    def has_queue(self, outbound_waiting: int) -> bool:
        return self._waiting > QUEUE_FACTOR * outbound_waiting

    def is_stalled(self, now: float, outbound_waiting: int) -> bool:
        return self.has_queue(outbound_waiting) and self._slow >= SLOW_RESULTS_MIN and self._several_operations and now < self._until

    def answered(self, now: float, latency_s: float, waiting: int, target: bytes) -> None:
        if self.baseline.is_slow(latency_s):
            self._count_slow(now, waiting, operation_of(target))
        else:
            self._slow = 0
            self._waiting = waiting
            self.baseline.record_prompt(latency_s, target)

    def lost(self, now: float, latency_s: float, waiting: int, target: bytes) -> None:
        """A request failed, or its client left."""
        if self.baseline.is_slow(latency_s):
            self._count_slow(now, waiting, operation_of(target))

    def _count_slow(self, now: float, waiting: int, operation: int) -> None:
        self._waiting = waiting
        if operation not in self.baseline.operations:
            self._several_operations = True  # the route that holds the workers may always have been slower than the others
            return
        if not self._slow:
            self._first_operation = operation
            self._several_operations = False
        elif operation != self._first_operation:
            self._several_operations = True
        self._slow += 1
        self._until = now + REMEASURE_S
