"""Scenarios: an application's traffic, its dependency, and what goes wrong. Times are seconds from the start."""

from dataclasses import dataclass, replace
from random import Random

FIRST_WITH_CLIENT_HABITS = 100
"""From this seed on, scenarios also have retrying or patient clients, pauses, and conversations with affinity."""


@dataclass(frozen=True)
class Route:
    name: str
    rate: float
    """Calls per second."""
    latency_s: float
    timeout_s: float
    """The application's timeout for the dependency. Its own clients wait a little longer."""
    method: str = "POST"
    jitter: float = 0.2
    batch: int = 1
    """How many calls arrive together."""
    is_local: bool = False
    """The application answers it without the dependency."""
    polls_from_s: float | None = None
    """From this time it is a long poll, whose event comes after `idle_s` on average."""
    idle_s: float = 0.0
    status: int = 200
    """What every replica responds, after the route's latency."""
    retry_after_s: int = 0
    attempts: int = 1
    """How often its clients try."""
    path: str = ""
    """In place of the name, for routes that differ only in their clients."""
    users: int = 0
    """If set, its calls are chat completions of this many conversations."""

    def is_poll(self, at_s):
        return self.polls_from_s is not None and at_s >= self.polls_from_s

    def draw_cost_s(self, at_s, random):
        if self.is_poll(at_s):
            return random.expovariate(1 / self.idle_s)
        return self.latency_s * random.uniform(1 - self.jitter, 1 + self.jitter)


@dataclass(frozen=True)
class Restart:
    replica: int
    at_s: float
    lasts_s: float
    crashes: bool = False
    """Calls in flight are cut, after they have run."""


@dataclass(frozen=True)
class Slowdown:
    at_s: float
    ramp_s: float
    lasts_s: float
    """Including the ramp."""
    factor: float

    def factor_at(self, now_s):
        if not self.at_s <= now_s < self.at_s + self.lasts_s:
            return 1.0
        return 1.0 + (self.factor - 1.0) * min((now_s - self.at_s) / max(self.ramp_s, 1e-9), 1.0)


@dataclass(frozen=True)
class Stuck:
    route: str
    at_s: float
    lasts_s: float


@dataclass(frozen=True)
class Pause:
    """Replicas accept calls, but work on none, as during a database failover."""

    at_s: float
    lasts_s: float
    replicas: int = 0
    """How many of them. 0: all."""


@dataclass(frozen=True)
class BadReplica:
    """The first replica responds at once with an error, as one with an old version or a wrong key does."""

    status: int
    route: str = ""
    """Empty for all routes."""


@dataclass(frozen=True)
class Burst:
    route: str
    at_s: float
    lasts_s: float
    factor: float


@dataclass(frozen=True)
class Scenario:
    seconds: float
    routes: tuple[Route, ...]
    replicas: int = 1
    replica_workers: int = 0
    """Further calls queue. 0: every call runs at once."""
    skips_abandoned: bool = False
    """Whether a replica drops queued calls whose clients have left."""
    replica_sidecars: bool = False
    application_workers: int = 0
    """0: the application is asynchronous."""
    restarts: tuple[Restart, ...] = ()
    slowdown: Slowdown | None = None
    stuck: Stuck | None = None
    pause: Pause | None = None
    burst: Burst | None = None
    bad_replica: BadReplica | None = None
    seed: int = 0

    def arrivals(self):
        """The time, route and cost of each call, which are the same with and without sidecars."""
        random = Random(self.seed)
        calls = []
        for route in self.routes:
            now_s = 0.0
            while (now_s := now_s + random.expovariate(self._rate_at(route, now_s) / route.batch)) < self.seconds:
                calls += [(now_s, route, route.draw_cost_s(now_s, random)) for _ in range(route.batch)]
        return sorted(calls, key=lambda call: call[0])

    def _rate_at(self, route, now_s):
        burst = self.burst
        is_bursting = burst is not None and burst.route == route.name and burst.at_s <= now_s < burst.at_s + burst.lasts_s
        return route.rate * burst.factor if is_bursting else route.rate


def generate(seed):
    """One or two faults, in a system that is healthy without them."""
    random = Random(seed)
    latency_s = random.choice((0.02, 0.1, 0.5, 1.0))
    timeout_s = max(latency_s * random.choice((5, 10, 30)), 2.0)
    main = Route("main", random.choice((10, 25, 60)), latency_s, timeout_s, random.choice(("GET", "POST")), random.choice((0.05, 0.2, 0.5)))
    routes = [replace(main, batch=random.choice((1, 1, 12)))]
    if random.random() < 0.6:
        routes.append(Route("side", random.choice((0.3, 3)), latency_s, timeout_s * random.choice((1, 1, 3))))
    busy_workers = sum(route.rate for route in routes) * latency_s
    replicas = random.choice((1, 2, 2, 3, 5))
    scenario = Scenario(
        seconds=90.0,
        routes=(*routes, Route("local", 3, 0.002, 2.0, "GET", is_local=True)),
        replicas=replicas,
        replica_workers=random.choice((0, 1 + int(busy_workers / replicas / random.uniform(0.4, 0.8)))),
        skips_abandoned=random.random() < 0.3,
        replica_sidecars=random.random() < 0.4,
        application_workers=random.choice((0, 0, 8 + int(3 * busy_workers))),
        seed=seed,
    )
    for add_fault in random.sample((_restarts, _slowdown, _stuck, _burst, _long_polls), random.choice((1, 1, 2))):
        scenario = add_fault(scenario, random)
    if random.random() < 0.5:
        scenario = random.choice((_failing_route, _failing_route, _bad_replica))(scenario, random)
    if seed >= FIRST_WITH_CLIENT_HABITS:
        for add in random.sample((_retries, _pause, _patient_clients, _conversations), 2):
            scenario = add(scenario, random)
    return scenario


def _with_main(scenario, **changes):
    return replace(scenario, routes=(replace(scenario.routes[0], **changes), *scenario.routes[1:]))


def _retries(scenario, random):
    return _with_main(scenario, attempts=random.choice((2, 3)))


def _pause(scenario, random):
    return replace(scenario, pause=Pause(random.uniform(10, 20), random.choice((3, 20, 40)), random.choice((0, 0, 1))))


def _patient_clients(scenario, random):
    main = scenario.routes[0]
    patient = replace(main, name="patient", path=random.choice(("main", "")), rate=main.rate / 20, timeout_s=60.0, batch=1, attempts=1)
    return replace(scenario, routes=(*scenario.routes, patient))


def _conversations(scenario, random):
    return _with_main(scenario, method="POST", users=random.choice((12, 100)), rate=10)


def _restarts(scenario, random):
    at_s, restarts = random.uniform(10, 20), []
    for replica in range(scenario.replicas):
        lasts_s = random.choice((1, 4, 10))
        restarts.append(Restart(replica, at_s, lasts_s, crashes=random.random() < 0.3))
        at_s += random.choice((0, lasts_s + 0.5, lasts_s + 8))
    return replace(scenario, restarts=tuple(restarts))


def _slowdown(scenario, random):
    slowdown = Slowdown(random.uniform(10, 20), random.choice((0, 5, 18)), random.choice((15, 40, 100)), random.choice((2, 4, 19, 60)))
    return replace(scenario, slowdown=slowdown)


def _stuck(scenario, random):
    return replace(scenario, stuck=Stuck("main", random.uniform(10, 20), random.choice((5, 20, 50))))


def _burst(scenario, random):
    lasts_s, factor = random.choice(((0.5, 30), (3, 8), (15, 3), (60, 2.5)))
    return replace(scenario, burst=Burst("main", random.uniform(10, 20), lasts_s, factor))


def _failing_route(scenario, random):
    main = scenario.routes[0]
    rate, latency_s = random.choice(((main.rate, 0.001), (0.2, 0.001), (main.rate / 10, main.latency_s * 2)))
    status, retry_after_s = random.choice(((500, 0), (503, 0), (503, 60), (504, 0), (429, 30), (404, 0)))
    method = random.choice(("GET", "POST"))
    failing = Route("failing", rate, latency_s, main.timeout_s, method, status=status, retry_after_s=retry_after_s)
    return replace(scenario, routes=(*scenario.routes, failing))


def _bad_replica(scenario, random):
    return replace(scenario, bad_replica=BadReplica(random.choice((401, 404, 500, 503)), random.choice(("", "main"))))


def _long_polls(scenario, random):
    polls = Route("poll", random.choice((5, 30)), 0.02, 8.0, "GET", polls_from_s=random.choice((0, 15)), idle_s=random.choice((8, 40, 200)))
    workers = scenario.application_workers and scenario.application_workers + int(1.5 * polls.rate * polls.timeout_s)
    return replace(scenario, routes=(*scenario.routes, polls), application_workers=workers)
