"""Predicts response times from running averages, and learns from each outcome in constant time.

The time to the first body byte is the request's cost times the endpoint's slowness, plus queueing. Queueing grows with the work that
has not responded yet, and with the cube of all open work (Suresh et al., C3, NSDI 2015), scaled by each endpoint's observed delays.
"""

from collections import deque
from math import exp, log
from typing import Final

from agent.proxy.routing.endpoint import CANCELLED, DECAY_S, LOCAL, OK, OVERLOADED, Endpoint
from agent.proxy.routing.predictive.cost import GAIN, SAMPLES_MIN, CostTable, RequestClass, track_unloaded
from agent.proxy.routing.predictive.load_report import pressure

LATENCY_MIN_S: Final = 0.0001
ENDPOINT_GAIN: Final = 0.02
SERVICE_GAIN: Final = 0.0025
POOLED_WAIT: Final = 0.7
POOLED_LOAD: Final = 0.1
"""The service-wide average's share in an endpoint's usual wait and load. Pooling keeps noise from unbalancing equal endpoints."""
STREAM_WEIGHT: Final = 0.3
"""The share of an open request's load that depends on its expected length."""
TOLERANCE: Final = 2.0
"""Confidence is the probability of a successful response that starts within this multiple of the prediction."""
LOAD_FLOOR: Final = 0.2
"""The wait assumed at the usual load, relative to a typical request. It keeps open streams balanced while no request waits."""
BINS: Final = 6
REPORT_TTL_S: Final = 10.0
OUTCOMES_MAX: Final = 32


class Mean:
    """The plain mean of the first samples, then an exponentially weighted one."""

    def __init__(self, value: float, gain: float, count: int = 0) -> None:
        self.value = value
        self.gain = gain
        self.count = count

    def add(self, sample: float) -> None:
        self.count += 1
        self.value += (sample - self.value) * max(self.gain, 1.0 / self.count)


class EndpointStats:
    def __init__(self, slowness: float) -> None:
        self.slowness = slowness
        self.stream_slowness = 1.0
        self.samples = 0
        self.wait = Mean(0.0, ENDPOINT_GAIN)
        self.load_cubed = Mean(1.0, ENDPOINT_GAIN)
        self.success = Mean(1.0, GAIN)
        self.error = Mean(0.0, 0.25)
        """The recent log ratio of observed to estimated time."""
        self.waiting = 0
        """Requests without a first byte yet, and their total cost."""
        self.waiting_s = 0.0
        self.extra_load = 0.0
        """How many average requests the open ones amount to, minus their number."""
        self.remote_load = 0.0
        """Other clients' requests, as a model server last reported them."""
        self.used_at = 0.0
        self.used_sequence = 0
        self.report: dict[str, float] = {}
        self.reported_at = 0.0
        self.header_until = 0.0
        self.pressure = 1.0
        self.features: tuple[float, ...] = ()
        self.model_version = 0
        self.model_factor = 1.0
        """The fleet model's correction. It replaces `pressure` while a model is active."""

    def set_report(self, report: dict[str, float], now: float, *, from_header: bool) -> None:
        """Response headers are fresher than gossip, so they take precedence."""
        if from_header:
            self.header_until = now + REPORT_TTL_S
        elif now < self.header_until or now < self.reported_at:
            return
        # Only sustained load counts: an avoided endpoint sends no headers, so a momentary peak would outlast its cause.
        self.pressure += (pressure(report) - self.pressure) * (GAIN if from_header and self.report else 1.0)
        self.report = report
        self.reported_at = now

    def relearn(self) -> None:
        self.samples = self.wait.count = self.load_cubed.count = 0
        self.wait.value = 0.0


class Estimator:
    """One service's statistics. They survive configuration reloads."""

    def __init__(self, initial_s: float) -> None:
        initial_s = max(initial_s, LATENCY_MIN_S)
        self.costs = CostTable(initial_s)
        self.stats: dict[str, EndpointStats] = {}
        self.wait = Mean(initial_s, SERVICE_GAIN)
        self.load_cubed = Mean(1.0, SERVICE_GAIN)
        self.slowness = Mean(1.0, GAIN)
        self.sequence = 0
        self.queue_scales = [0.3] * BINS
        """By congestion level, the median share of `queueing` that occurs. It is near zero for servers that work in parallel."""
        self.on_time = [Mean(0.5, 0.01, 2) for _ in range(BINS)]
        self.outcomes: deque[Prediction] = deque(maxlen=OUTCOMES_MAX)
        """The latest training samples for the fleet model."""

    def queueing(self, endpoint: Endpoint, stats: EndpointStats) -> float:
        """A pessimistic estimate of the wait, in seconds."""
        load = _load(endpoint, stats)
        pooled = POOLED_LOAD if stats.samples >= SAMPLES_MIN else 1.0
        usual = stats.load_cubed.value + pooled * (self.load_cubed.value - stats.load_cubed.value)
        wait_s = stats.wait.value + POOLED_WAIT * (self.wait.value - stats.wait.value)
        floor_s = LOAD_FLOOR * self.slowness.value * self.costs.root.first_byte_s
        ahead_s = stats.slowness * stats.waiting_s + stats.waiting * self.wait.value
        return ahead_s + load * load * load * (wait_s / usual + floor_s / self.load_cubed.value)

    def score(self, endpoint: Endpoint, request: RequestClass, now: float) -> float:
        """The cost by which endpoints are compared."""
        stats = self.stats[endpoint.address]
        factor = stats.model_factor if stats.model_version > 0 else stats.pressure * endpoint.idle_load
        seconds = stats.slowness * request.first_byte_s * factor + self.queueing(endpoint, stats)
        if endpoint.setbacks > 0 and now - endpoint.setback_at < DECAY_S:
            seconds += endpoint.ewma_s  # includes the failure penalty, so that failing fast attracts no traffic
        return seconds


def congestion_bin(unloaded_s: float, queueing_s: float) -> int:
    return min(int(log(1.0 + 2.0 * queueing_s / unloaded_s)), BINS - 1)


def _load(endpoint: Endpoint, stats: EndpointStats) -> float:
    return max(endpoint.in_flight + stats.extra_load + stats.remote_load, 0.0) / endpoint.share + 1.0


class Prediction:
    """The forecast for one request on one endpoint. If the request is sent, call `begin`, `first_byte` and `finish`."""

    def __init__(self, estimator: Estimator, endpoint: Endpoint, request: RequestClass) -> None:
        self.estimator = estimator
        self.request = request
        self.stats = stats = estimator.stats[endpoint.address]
        known = request.known()
        self.cost_s = known.first_byte_s
        unloaded_s = stats.slowness * self.cost_s
        queueing_s = estimator.queueing(endpoint, stats)
        self.bin = congestion_bin(unloaded_s, queueing_s)
        self.load = _load(endpoint, stats)
        # The cube ranks endpoints well but exaggerates a burst: no wait exceeds serving the open requests one by one.
        serial_s = self.load * (unloaded_s + stats.wait.value + estimator.costs.root.stream_s)
        self.estimate_s = unloaded_s + min(queueing_s, serial_s) * estimator.queue_scales[self.bin]
        self.first_byte_s = self.estimate_s * stats.model_factor
        self.completion_s = self.first_byte_s + known.stream_s * stats.stream_slowness
        self.measured = stats.samples > 0
        self.confidence = stats.success.value * (estimator.on_time[self.bin].value if self.measured else 0.5)
        mean_s = estimator.costs.root.stream_s
        self.extra_load = STREAM_WEIGHT * (min(known.stream_s / mean_s, 10.0) - 1.0) if known.streams > 0 and mean_s > 0.0 else 0.0
        self.features = stats.features
        self.rule_factor = stats.pressure * endpoint.idle_load
        self.started = 0.0
        self.waiting = False
        self.observed_s = 0.0

    def begin(self, now: float) -> None:
        stats = self.stats
        self.started = stats.used_at = now
        self.estimator.sequence += 1
        stats.used_sequence = self.estimator.sequence
        self.waiting = True
        stats.waiting += 1
        stats.waiting_s += self.cost_s
        stats.extra_load += self.extra_load

    def first_byte(self, now: float, outcome: int) -> None:
        """The response body started, or the attempt ended without one."""
        if not self.waiting:
            return
        self.waiting = False
        stats = self.stats
        stats.waiting -= 1
        stats.waiting_s = max(stats.waiting_s - self.cost_s, 0.0) if stats.waiting > 0 else 0.0
        elapsed_s = max(now - self.started, LATENCY_MIN_S)
        if outcome == OK or (outcome == CANCELLED and elapsed_s > TOLERANCE * self.first_byte_s):
            self.observed_s = elapsed_s
            if self.measured:
                self._calibrate()
            self._learn()

    def finish(self, now: float, outcome: int) -> None:
        """Call exactly once."""
        self.first_byte(now, outcome)
        stats = self.stats
        stats.extra_load -= self.extra_load
        if outcome != CANCELLED and outcome != LOCAL and outcome != OVERLOADED:
            stats.success.add(1.0 if outcome == OK else 0.0)
        if outcome == OK and self.observed_s > 0.0:
            stream_s = max(now - self.started - self.observed_s, LATENCY_MIN_S) / stats.stream_slowness
            self.request.record_stream(stream_s)
            factor = 1.0 + GAIN * (min(stream_s / self.request.stream_s, 5.0) - 1.0)
            stats.stream_slowness = max(0.05, min(20.0, stats.stream_slowness * factor))

    def _calibrate(self) -> None:
        estimator = self.estimator
        estimator.on_time[self.bin].add(1.0 if self.observed_s <= TOLERANCE * self.first_byte_s else 0.0)
        scale = estimator.queue_scales[self.bin] * exp(0.1 if self.observed_s > self.estimate_s else -0.1)
        estimator.queue_scales[self.bin] = max(0.001, min(4.0, scale))
        self.stats.error.add(log(self.observed_s / self.estimate_s))
        if self.features:
            estimator.outcomes.append(self)

    def _learn(self) -> None:
        estimator, stats = self.estimator, self.stats
        cost_s = self.request.known().first_byte_s
        if stats.samples >= SAMPLES_MIN:
            self.request.record_first_byte(self.observed_s / stats.slowness)
        stats.samples += 1
        stats.slowness = max(1e-4, min(1e4, track_unloaded(stats.slowness, self.observed_s / cost_s, stats.samples)))
        wait_s = max(self.observed_s - stats.slowness * cost_s, 0.0)
        cubed = self.load * self.load * self.load
        stats.wait.add(wait_s)
        stats.load_cubed.add(cubed)
        estimator.wait.add(wait_s)
        estimator.load_cubed.add(cubed)
        estimator.slowness.add(stats.slowness)
