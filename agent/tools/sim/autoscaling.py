"""Replays a traffic trace against autoscaling rules and measures slow requests and replica cost.

Each replica is an M/M/1 queue, so the share of requests over the latency target is exp(-(capacity - load) × target). Excess requests
queue up to a limit, then fail. As in a real cluster, replicas start with a delay, metrics are delayed window averages, and rules run
at intervals.
"""

from collections import deque
from collections.abc import Sequence
from math import exp
from random import Random
from typing import Final

from msgspec import Struct

from agent.fleet.coordinator.scaling.core.engine import Engine, Observation
from agent.fleet.coordinator.scaling.core.forecast import Forecaster
from agent.fleet.coordinator.scaling.core.policy import Policy
from agent.fleet.coordinator.scaling.core.targets import Reading

STEP_S: Final = 5.0
WAITING_MAX_S: Final = 10.0
"""Queue limit per replica, in seconds of work. Further requests fail."""


class Service(Struct, frozen=True, kw_only=True):
    """The simulated service.

    `capacity` is a replica's maximum requests per second, `promise_s` the latency target and `start_up_s` the median startup time. `noise`
    is the load's relative standard deviation per step.
    """

    capacity: float = 50.0
    promise_s: float = 0.5
    start_up_s: float = 60.0
    noise: float = 0.05


class Rules(Struct, frozen=True, kw_only=True):
    """A policy evaluated every `every_s`. Its metrics are averaged over `window_s` and delayed by `late_s`."""

    name: str
    policy: Policy
    every_s: float = 15.0
    window_s: float = 30.0
    late_s: float = 15.0


class Outcome(Struct, frozen=True, kw_only=True):
    """The result of a replay.

    `slow` counts requests that missed the latency target or failed, `bad_minutes` minutes in which over 1% did, and `turns` reversals of
    the scaling direction.
    """

    name: str
    requests: float
    slow: float
    bad_minutes: int
    minutes: int
    replica_hours: float
    most: int
    turns: int


class _World:
    def __init__(self, service: Service, replicas: int, seed: int) -> None:
        self.service = service
        self.random = Random(seed)
        self.ready = replicas
        self.starting: list[float] = []
        """Times at which starting replicas become ready."""
        self.waiting = 0.0

    def scale(self, now: float, to: int) -> None:
        """Set the replica count. As in a ReplicaSet, unready replicas are removed first."""
        current = self.ready + len(self.starting)
        for _ in range(to - current):
            self.starting.append(now + self.service.start_up_s * self.random.lognormvariate(0, 0.2))
        gone = max(current - to, 0)
        self.starting.sort()
        cut = min(gone, len(self.starting))
        if cut:
            del self.starting[-cut:]
        self.ready -= gone - cut

    def step(self, now: float, load: float) -> tuple[float, float]:
        """Advance one step. Return the number of slow requests and the utilization per replica."""
        self.ready += sum(at <= now for at in self.starting)
        self.starting = [at for at in self.starting if at > now]
        arrivals = load * STEP_S
        if not self.ready:
            return arrivals, 0.0
        can = self.ready * self.service.capacity
        before = self.waiting
        left = before + arrivals - can * STEP_S
        self.waiting = min(max(left, 0.0), can * WAITING_MAX_S)
        failed = max(left - self.waiting, 0.0)
        waits_s = (before + self.waiting) / 2 / can
        spare = self.service.capacity - load / self.ready
        beyond = self.service.promise_s - waits_s
        slow = exp(-spare * beyond) if spare > 0 and beyond > 0 else 1.0
        return min(failed + (arrivals - failed) * slow, arrivals), min((before + arrivals) / (can * STEP_S), 1.0)


def replay(
    minutes: Sequence[float],
    rules: Rules,
    service: Service,
    *,
    judged: range,
    start: int = 0,
    seed: int = 1,
    forecaster: Forecaster | None = None,
) -> Outcome:
    """Replay per-minute request counts. Only minutes in `judged` are scored. `start` is the first minute's Unix time / 60."""
    engine = Engine(rules.policy, forecaster)
    world = _World(service, max(rules.policy.min_replicas, round(minutes[0] / 60 / service.capacity / 0.6), 1), seed)
    seen: deque[tuple[float, float]] = deque(maxlen=round((rules.window_s + rules.late_s) / STEP_S))
    count = round(rules.window_s / STEP_S)
    noise = Random(seed)
    requests = slow = hours = 0.0
    bad = most = turns = direction = 0
    due = 0.0
    for place, here in enumerate(minutes):
        after = minutes[place + 1] if place + 1 < len(minutes) else here
        minute_slow = minute_requests = 0.0
        for step in range(int(60 / STEP_S)):
            now = place * 60 + step * STEP_S
            load = (here + (after - here) * step * STEP_S / 60) / 60 * max(1 + noise.gauss(0, service.noise), 0.0)
            late, busy = world.step(now, load)
            seen.append((busy, load))
            minute_slow += late
            minute_requests += load * STEP_S
            if place in judged:
                hours += (world.ready + len(world.starting)) * STEP_S / 3600
            if now >= due:
                due += rules.every_s
                before = world.ready + len(world.starting)
                by = _decide(engine, world, list(seen)[:count], now, start * 60 + now) - before
                if by and place in judged:
                    turns += direction * by < 0
                    direction = 1 if by > 0 else -1
                most = max(most, before + by) if place in judged else most
        if place in judged:
            requests += minute_requests
            slow += minute_slow
            bad += minute_slow > 0.01 * minute_requests
    return Outcome(
        name=rules.name,
        requests=requests,
        slow=slow,
        bad_minutes=bad,
        minutes=len(judged),
        replica_hours=hours,
        most=most,
        turns=turns,
    )


def _decide(engine: Engine, world: _World, seen: list[tuple[float, float]], now: float, wall: float) -> int:
    current = world.ready + len(world.starting)
    busy = sum(one for one, _ in seen) / len(seen)
    load = sum(one for _, one in seen) / len(seen)
    readings = (Reading(ready=True, metrics={"cpu": busy, "requests": load / max(world.ready, 1)}),) * world.ready
    replicas = engine.decide(now, wall, Observation(current, readings, load)).replicas
    engine.pace.changed(now, replicas - current)
    world.scale(now, replicas)
    return replicas
