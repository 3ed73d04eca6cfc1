"""Evidence that calls wait in a queue which outlasts their clients' patience, and the limit that shortens it.

Latency and backlog prove nothing: they grow alike when a provider without a queue slows down, and a burst drains by itself. So nothing is
refused until latency has risen to the clients' timeout and every call is lost. Refusing such calls costs nothing. A server that
stops abruptly shows no such rise. There the evidence is that retries have multiplied the calls, which could keep it down after it resumes.

The limit then follows Little's law: with throughput × t calls waiting, each waits t. Each round, which lasts one timeout, sets t a little
above or below half of the timeout. If latency does not follow, there is no queue, and the limit is lifted.
"""

from math import inf
from typing import Final

from agent.proxy.routing.config import Concurrency
from agent.proxy.routing.gradient import WINDOW_S
from agent.proxy.routing.stall import OPERATIONS_MAX, operation_of

EVIDENCE: Final = 20
"""This many successes in a row must have taken over half of the timeout, and then this many calls in a row must be lost."""
EVIDENCE_WINDOWS: Final = 2
"""The losses must go on for this many windows, which those of a single burst do not."""
SAMPLES: Final = 64
STORM_FACTOR: Final = 1.5
STORM_TIMEOUTS: Final = 1.5
"""In a retry storm, calls arrive `STORM_FACTOR` times as fast as they used to succeed, and none has succeeded for this many timeouts."""
HEALTHY_RUN: Final = 8.0
"""A service was healthy if its runs of successes were this long on average. Those of long polls are not."""
SHORT_WAIT: Final = 0.4
LONG_WAIT: Final = 0.6
"""The two values of t, as shares of the timeout."""
EARLY_SHARE: Final = 0.1
"""After this share of a round, its throughput so far may raise the limit."""
IMPROVEMENT: Final = 0.9
"""After a slow round, the next must bring latency below this share, as a draining queue does."""
PATIENT_FACTOR: Final = 1.1
"""A success that took this many timeouts had a more patient client."""
LATE_ROUNDS: Final = 2.0
"""Patient calls that begin within this many timeouts of the limit still meet the old queue."""
PROMPT_MAX: Final = 5
PROMPT_SHARE: Final = 0.25
"""The queue is gone when `PROMPT_MAX` calls in a row take less than this share of the wait that it would cause, and of the timeout."""
PROBE_SHARE: Final = 0.2
"""Calls over the limit still pass at this share of the throughput. Otherwise the calls in flight would hide a recovery for one timeout."""
RECOVERY_S: Final = 5.0
"""The limit is also lifted when no request has met it for this long."""
PAUSE_S: Final = 300.0
"""The pause after a limit that did not reduce latency."""


class QueueEvidence:
    """`now` is monotonic seconds, and `waiting` is the number of requests that have no response head yet."""

    def __init__(self, config: Concurrency) -> None:
        self.limit = inf
        self._config = config
        self._successes = 0
        self._answered_at: list[float] = [0.0] * SAMPLES
        self._latencies_s: list[float] = [0.0] * SAMPLES
        """Ring buffers of the latest successes."""
        self._lost = 0
        """Calls lost since the last success that they could have had too."""
        self._first_lost_at = 0.0
        self._successes_at_loss = 0
        self._usual_run = 0.0
        """A moving average of the number of successes between two losses."""
        self._operations: set[int] = set()
        """The operations that have lost calls. Above `OPERATIONS_MAX` it stands for all."""
        self._timeout_s = 0.0
        """How long the lost calls had waited on average."""
        self._capacity = 0.0
        """The highest throughput seen under this limit, in calls per second."""
        self._round_began = 0.0
        self._round_successes = 0
        """`_successes` when the round began."""
        self._slow_round_s = inf
        """The latency at the end of the previous round, if that was slow."""
        self._imposed_at = 0.0
        self._longest_s = 0.0
        """The highest latency among the patient clients that called soon after the limit was imposed."""
        self._prompt = 0
        self._met_at = 0.0
        self._probed_at = 0.0
        self._paused_until = 0.0

    def covers(self, target: bytes) -> bool:
        """Whether the limit applies to this request. A route with more patient clients loses no calls, so it is left alone."""
        return len(self._operations) > OPERATIONS_MAX or operation_of(target) in self._operations

    def admits_probe(self, now: float) -> bool:
        """Called for each request that meets the limit. Returns whether it may pass anyway."""
        self._met_at = now
        if (now - self._probed_at) * self._capacity * PROBE_SHARE < 1.0:
            return False
        self._probed_at = now
        return True

    def answered(self, now: float, latency_s: float, waiting: int) -> None:
        if (self._lost or self.limit < inf) and latency_s > PATIENT_FACTOR * self._timeout_s:
            self._answered_late(now, latency_s)
            return
        slot = self._successes % SAMPLES
        self._successes += 1
        self._answered_at[slot] = now
        self._latencies_s[slot] = latency_s
        self._lost = 0
        if self.limit < inf:
            queue_s = max(self.limit, float(waiting)) / self._capacity
            is_prompt = latency_s < PROMPT_SHARE * min(queue_s, self._timeout_s)
            self._prompt = self._prompt + 1 if is_prompt else 0
            if self._prompt >= PROMPT_MAX:
                self.limit = inf

    def _answered_late(self, now: float, latency_s: float) -> None:
        """A more patient client has had its response. That is no sign of recovery, but it shows whether the limit shortens a queue."""
        if self.limit == inf:
            return
        began_s = now - latency_s - self._imposed_at
        if began_s < LATE_ROUNDS * self._timeout_s:
            self._longest_s = max(self._longest_s, latency_s)
        elif began_s > latency_s and latency_s > IMPROVEMENT * self._longest_s > 0.0:
            self._give_up(now)

    def _give_up(self, now: float) -> None:
        """Latency has not followed the limit, so there is no queue."""
        self.limit = inf
        self._paused_until = now + PAUSE_S

    def lost(self, now: float, latency_s: float, waiting: int, target: bytes) -> None:
        run = self._successes - self._successes_at_loss
        if run:
            self._usual_run += (min(run, SAMPLES) - self._usual_run) / 4.0
            self._successes_at_loss = self._successes
        if self.limit < inf:
            if 2.0 * latency_s > self._timeout_s:
                self._remember(target)
            return
        if waiting <= self._config.limit_min:
            self._lost = 0
            return
        if not self._lost:
            self._first_lost_at = now
            self._timeout_s = 0.0
            self._operations.clear()
        self._lost += 1
        self._timeout_s += (latency_s - self._timeout_s) / self._lost
        self._remember(target)
        if self._lost >= EVIDENCE and now >= self._first_lost_at + EVIDENCE_WINDOWS * WINDOW_S:
            self._lost = 0
            if now >= self._paused_until and (self._rose_to_timeout() or self._is_retry_storm(now, waiting)):
                self._impose(now, waiting)

    def tick(self, now: float) -> None:
        if self.limit == inf:
            return
        if now >= self._met_at + RECOVERY_S:
            self.limit = inf
        elif now >= self._round_began + max(self._timeout_s, WINDOW_S):
            self._end_round(now)
        else:
            self._raise_early(now)

    def _raise_early(self, now: float) -> None:
        """A limit that was imposed during a pause underestimates the throughput, and a round can last long."""
        served = self._successes - self._round_successes
        elapsed_s = now - self._round_began
        if served >= SAMPLES and elapsed_s >= EARLY_SHARE * self._timeout_s:
            before = self.limit
            self._set_limit(served / elapsed_s, SHORT_WAIT)
            self.limit = max(self.limit, before)

    def _remember(self, target: bytes) -> None:
        if len(self._operations) <= OPERATIONS_MAX:
            self._operations.add(operation_of(target))

    def _latest_latencies_s(self, count: int) -> list[float]:
        return [self._latencies_s[(self._successes - back) % SAMPLES] for back in range(1, count + 1)]

    def _rose_to_timeout(self) -> bool:
        """A server that stops abruptly does not show this, and neither do long polls, whose events come at any time."""
        return 2.0 * min(self._latest_latencies_s(EVIDENCE)) > self._timeout_s

    def _is_retry_storm(self, now: float, waiting: int) -> bool:
        if self._successes < EVIDENCE or self._usual_run < HEALTHY_RUN:
            return False
        is_silent = now - max(self._answered_at) >= STORM_TIMEOUTS * self._timeout_s
        return is_silent and waiting >= STORM_FACTOR * self._latest_throughput() * self._timeout_s

    def _latest_throughput(self) -> float:
        count = min(self._successes, SAMPLES)
        times = self._answered_at[:count]
        return (count - 1) / max(max(times) - min(times), 0.001)

    def _impose(self, now: float, waiting: int) -> None:
        # Responses that come in batches overstate the throughput. It cannot exceed the rate at which calls are arriving.
        self._capacity = min(self._latest_throughput(), waiting / max(self._timeout_s, 0.001))
        self._set_limit(self._capacity, SHORT_WAIT)
        self._met_at = self._round_began = self._imposed_at = now
        self._longest_s = 0.0
        self._round_successes = self._successes
        self._slow_round_s = inf
        self._prompt = 0

    def _end_round(self, now: float) -> None:
        served = self._successes - self._round_successes
        throughput = served / (now - self._round_began)
        self._round_began = now
        self._round_successes = self._successes
        if not served:
            return  # the server is still working on calls whose clients have left
        self._capacity = max(self._capacity, throughput)
        latest_s = self._latest_latencies_s(min(served, SAMPLES))
        latency_s = sum(latest_s) / len(latest_s)
        if 2.0 * latency_s <= self._timeout_s:
            # The first successes may have come late in the round, so a prompt round never lowers the limit.
            before = self.limit
            self._set_limit(throughput, LONG_WAIT)
            self.limit = max(self.limit, before)
            self._slow_round_s = inf
            return
        self._set_limit(throughput, SHORT_WAIT)
        if latency_s > IMPROVEMENT * self._slow_round_s:
            self._give_up(now)
        self._slow_round_s = latency_s

    def _set_limit(self, throughput: float, wait_share: float) -> None:
        wanted = throughput * wait_share * self._timeout_s
        self.limit = min(max(wanted, float(self._config.limit_min)), float(self._config.limit_max))
