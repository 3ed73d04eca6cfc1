"""The limit on requests that wait for a service's response head. It follows the rule in `agent.proxy.routing.admission`."""

from math import inf
from typing import Final

from agent.proxy.routing.admission import ADMITTED, APPLICATION_STALLED, CONFIGURED_LIMIT, QUEUE_TOO_LONG
from agent.proxy.routing.config import Concurrency
from agent.proxy.routing.gradient import REMEASURE_S, GradientLimit
from agent.proxy.routing.overload import QueueEvidence
from agent.proxy.routing.stall import Baseline, StallDetector, operation_of

EVIDENCE: Final = 20
"""How many calls must fail slowly, with no success of their operations in between."""
STUCK_AFTER: Final = 3
"""An operation is stuck once this many of its own calls in a row have."""
HARMLESS_ROUNDS: Final = 3
"""The application must stay prompt through this many times `EVIDENCE` failures: during the first, its last workers may still be free."""


class StuckEvidence:
    """Evidence that calls to a stuck operation hold workers which the application's other routes need, and the limit that frees them.

    The number of workers is unknown, but in a cascade they all wait for the same service. The limit, a bulkhead, is then half of the
    requests that are waiting. Timeouts alone do not show a cascade: healthy clients abandon long polls, and an asynchronous application has
    no workers to run out of. So the application must have stalled as well, and only the stuck operations are limited. `now` is monotonic
    seconds, and `waiting` is the number of requests that have no response head yet.
    """

    def __init__(self, config: Concurrency) -> None:
        self.limit = inf
        self.baseline = Baseline(config)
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
        self._until = now + REMEASURE_S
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


def _share(priority: int) -> float:
    """The share of a limit at which this priority is shed: all of it for 0 to 5, down to 60% for 9."""
    return 1.0 if priority <= 5 else 1.0 - 0.1 * (priority - 5)


class ConcurrencyLimit:
    """`now` is monotonic seconds, and `waiting` is the number of requests that have no response head yet."""

    def __init__(self, config: Concurrency) -> None:
        self.config = config
        is_bounded = bool(config.explicit() & {"limit_min", "limit_max"})
        is_always = config.enforce == "always" or (config.enforce == "auto" and is_bounded)
        self._enabled: bool = config.enabled
        is_tuned = bool(config.explicit() & {"tolerance", "slack"})
        is_configured = is_always or is_tuned or config.enforce == "overload"
        self.gradient: GradientLimit | None = GradientLimit(config, is_always=is_always) if is_configured and config.enabled else None
        """Replaces the evidence of a queue, if the limit is configured."""
        self._queue = QueueEvidence(config)
        self._stuck = StuckEvidence(config)
        self._application: StallDetector | None = None
        self._inbound = False
        self.enforced = False
        self.limit = 0.0
        """The lowest limit in force, or `limit_max`."""
        self._update()

    def attach(self, application: StallDetector, *, inbound: bool) -> None:
        """`inbound`: the service is the application itself, so its results show whether the application has stalled."""
        self._application = application
        self._inbound = inbound

    def inherit(self, old: ConcurrencyLimit) -> None:
        """Keep the evidence across a reload that leaves the settings alone, and otherwise only a configured limit's value."""
        if old.config == self.config:
            self.gradient = old.gradient
            self._queue = old._queue
            self._stuck = old._stuck
        elif self.gradient is not None and old.gradient is not None:
            self.gradient.limit = float(min(max(old.gradient.limit, self.config.limit_min), self.config.limit_max))
        self._update()

    def verdict(self, waiting: int, priority: int, target: bytes) -> int:
        """Return `ADMITTED`, or why a request for `target` gets no slot. Needed only while `enforced`."""
        if self._stuck.refuses(waiting, target):
            return APPLICATION_STALLED
        gradient = self.gradient
        if gradient is not None:
            return CONFIGURED_LIMIT if waiting >= gradient.in_force() * _share(priority) else ADMITTED
        queue = self._queue
        if waiting >= queue.limit * _share(priority) and queue.covers(target):
            return QUEUE_TOO_LONG
        return ADMITTED

    def admit(self, now: float, waiting: int, priority: int, target: bytes) -> int:
        """The final verdict for a request, after any wait for a slot."""
        verdict = self.verdict(waiting, priority, target)
        if verdict == CONFIGURED_LIMIT and self.gradient is not None:
            self.gradient.overload.prolong(now)
        return ADMITTED if verdict == QUEUE_TOO_LONG and self._queue.admits_probe(now) else verdict

    def has_slot(self, waiting: int) -> bool:
        """Whether a request that is waiting for a slot can have one."""
        gradient = self.gradient
        return waiting < (gradient.in_force() if gradient is not None else self._queue.limit)

    def answered(self, now: float, latency_s: float, waiting: int, target: bytes) -> None:
        """Record a successful response head."""
        application = self._application
        if application is not None and self._inbound:
            application.answered(now, latency_s, waiting, target)
        elif application is not None and self._enabled:
            self._stuck.answered(latency_s, waiting, target)
        if self.gradient is not None:
            self.gradient.record(latency_s, waiting)
        else:
            self._queue.answered(now, latency_s, waiting)
        if self.enforced:
            self._update()

    def lost(self, now: float, latency_s: float, waiting: int, target: bytes) -> None:
        """A request timed out, or its client left."""
        if self.gradient is not None:
            self.gradient.record_lost(latency_s, waiting)
        elif self._enabled:
            self._queue.lost(now, latency_s, waiting, target)
        self.failed(now, latency_s, waiting, target)

    def failed(self, now: float, latency_s: float, waiting: int, target: bytes) -> None:
        """A request ended with an error. If that took long, it held one of its caller's workers in vain."""
        application = self._application
        if application is not None and self._inbound:
            application.lost(now, latency_s, waiting, target)
        elif application is not None and self._enabled:
            self._stuck.failed(now, latency_s, waiting, target, application)
        self._update()

    def has_succeeded(self, operation: int) -> bool:
        """Whether the service is known to have answered this operation promptly."""
        return operation in self._stuck.baseline.operations

    def baseline_s(self) -> float:
        """The latency that counts as normal."""
        return self.gradient.shortest_s if self.gradient is not None else self._stuck.baseline.usual_s

    def tick(self, now: float) -> None:
        if self.gradient is not None:
            self.gradient.tick(now)
        self._queue.tick(now)
        self._stuck.tick(now)
        self._update()

    def _update(self) -> None:
        gradient = self.gradient
        lowest = min(gradient.in_force() if gradient is not None else self._queue.limit, self._stuck.limit)
        self.enforced = lowest < inf
        self.limit = lowest if self.enforced else float(self.config.limit_max)
