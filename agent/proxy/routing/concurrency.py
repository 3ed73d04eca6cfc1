"""The limit on requests that wait for a service's response head. It follows the rule in `agent.proxy.routing.admission`."""

from math import inf

from agent.proxy.routing.admission import ADMITTED, APPLICATION_STALLED, CONFIGURED_LIMIT, QUEUE_TOO_LONG
from agent.proxy.routing.config import Concurrency
from agent.proxy.routing.gradient import GradientLimit
from agent.proxy.routing.overload import QueueEvidence
from agent.proxy.routing.stall import StallDetector
from agent.proxy.routing.stuck import StuckEvidence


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
