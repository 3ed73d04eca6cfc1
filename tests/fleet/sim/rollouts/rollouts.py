"""Rollouts in simulated time: the real analysis and rules, with a model of latency noise.

`python -m tests.fleet.sim.rollouts.rollouts` prints how often each kind of version is promoted, and how long that takes.
"""

import sys
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable
from functools import cache
from math import erf, log, sqrt
from random import Random
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from agent.core.latency import BOUNDS_S, BUCKETS, pack, value_s
from agent.fleet.control.core.lease import Timings
from agent.fleet.coordinator.fleet import Fleet
from agent.fleet.coordinator.record import AgentRecord
from agent.fleet.coordinator.report import decode
from agent.fleet.coordinator.rollouts.analysis import CanaryAnalysis
from agent.fleet.coordinator.rollouts.core.steps import RolloutPlan, judge
from agent.fleet.coordinator.rollouts.model import Rollout, RolloutEvent
from agent.proxy.telemetry.counters import LATENCY_BOUNDS_S

MEDIAN_S: Final = 0.004
SIGMA: Final = 0.6
"""Log-normal sigma: p95 is under 11 ms on a quiet machine."""
PLACES: Final = range(BUCKETS)
STALL: Final = 8.0
"""Latency multiplier during a process stall."""


class World(Struct, frozen=True, kw_only=True):
    """The conditions for both versions, and the new version's differences."""

    requests_per_s: float = 40.0
    errors: float = 0.002
    busy: float = 0.0
    """Share of time that the machine is overloaded: 4 times the latency, for half a minute at a time."""
    stalls: float = 0.0
    """Share of windows in which a third of a version's requests hit a stall, independently per version."""
    cold_s: float = 0.0
    """How long after each step the new version takes 3 times as long: connections, caches, code that is not compiled yet."""
    slower: float = 1.0
    failing: float = 0.0
    """Errors of the new version alone."""
    bad_after_s: float = 0.0
    """Seconds after its first request at which the new version degrades."""
    full: float = 1.0
    """The new version's latency multiplier at full traffic."""


GOOD: Final = {
    "quiet machine": World(),
    "busy machine": World(busy=0.3),
    "cold for 20 s": World(cold_s=20.0),
    "each version stalls by itself": World(stalls=0.15),
    "all of it": World(busy=0.3, cold_s=20.0, stalls=0.15),
    "5 requests/s, all of it": World(busy=0.3, cold_s=20.0, stalls=0.15, requests_per_s=5.0),
}
WORSE: Final = {
    "3 times as slow": World(slower=3.0),
    "3 times as slow, all of it": World(slower=3.0, busy=0.3, cold_s=20.0, stalls=0.15),
    "3 times as slow after 250 s": World(slower=3.0, bad_after_s=250.0),
    "10 times as slow with all requests": World(full=10.0),
    "5 % errors": World(failing=0.05),
    "every request fails after 90 s": World(failing=1.0, bad_after_s=90.0),
}


@cache
def weights(factor: float) -> tuple[float, ...]:
    """Cumulative weights of the buckets of the time to the first byte, with latency multiplied by `factor`."""
    until = [0.5 * (1.0 + erf(log(bound / (MEDIAN_S * factor)) / (SIGMA * sqrt(2.0)))) for bound in BOUNDS_S]
    return (*until, 1.0)


class Version:
    """A version's counters, as an agent reports them."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self.requests = self.errors = 0
        self.latency = [0] * (len(LATENCY_BOUNDS_S) + 1)
        self.first_bytes = Counter[int]()

    def serve(self, count: int, factor: float, stalls: float, failing: float) -> None:
        """Requests of one window."""
        held = count // 3 if self._random.random() < stalls else 0
        for some, slower in ((count - held, factor), (held, factor * STALL)):
            for place, found in Counter(self._random.choices(PLACES, cum_weights=weights(slower), k=some)).items():
                self.first_bytes[place] += found
                self.latency[bisect_left(LATENCY_BOUNDS_S, value_s(place))] += found
        self.requests += count
        self.errors += sum(self._random.random() < failing for _ in range(count))

    def stats(self) -> dict[str, Any]:
        return {"requests": self.requests, "errors": self.errors, "latency": list(self.latency), "endpoints_up": 1}


def play(seed: int, world: World, plan: RolloutPlan) -> tuple[str, float, str]:
    """How the rollout ended, after how many seconds, and why."""
    random = Random(seed)
    old, new = Version(random), Version(random)
    busy = False

    def serve(share: float, rollout_s: float, step_s: float) -> dict[str, Any]:
        nonlocal busy
        if random.random() < plan.window / 30.0:
            busy = random.random() < world.busy
        count = round(plan.window * world.requests_per_s)
        over = sum(random.random() < share for _ in range(count))
        bad = share > 0.0 and rollout_s >= world.bad_after_s
        factor = (4.0 if busy else 1.0) * (3.0 if step_s < world.cold_s else 1.0) * (world.slower if bad else 1.0)
        old.serve(count - over, 4.0 if busy else 1.0, world.stalls, world.errors)
        new.serve(over, factor * (world.full if share == 1.0 else 1.0), world.stalls, world.errors + (world.failing if bad else 0.0))
        first_bytes = {"web": pack(old.first_bytes), "web-2": pack(new.first_bytes)}
        return {"services": {"web": old.stats(), "web-2": new.stats()}, "first_bytes": first_bytes}

    return run_rollout(plan, serve)


def run_rollout(plan: RolloutPlan, serve: Callable[[float, float, float], dict[str, Any]], on_thresholds=None) -> tuple[str, float, str]:
    """`serve` plays one window, given the share and the seconds since the first and the last step. It returns the caller's report."""
    fleet = Fleet(timings=Timings(), now=lambda: 0.0, name="head")
    record = fleet.agents["a"] = AgentRecord("a", instance=1)
    rollout = Rollout(service="web", plan=plan, history=(RolloutEvent(0.0, 0.0, "begun", ""),))
    watcher = CanaryAnalysis(rollout, LATENCY_BOUNDS_S)
    now = began_at = stepped_at = 0.0
    while True:
        now += plan.window
        record.report = decode(serve(rollout.share, now - began_at, now - stepped_at))
        if watcher.since is None:
            watcher.begin(rollout, now)
        look = watcher.evaluate(rollout, fleet, now)
        if on_thresholds is not None:
            on_thresholds(watcher.thresholds(rollout))
        move, why = judge(plan, look) if rollout.share else ("stay" if look.hindrance else "next", look.hindrance)
        if move in ("back", "pause"):
            return move, now - began_at, why
        if move == "next":
            shares = plan.shares()
            following = rollout.step + 1 if rollout.share else 0
            if following == len(shares):
                return "done", now - began_at, why
            began_at = began_at if rollout.share else now
            stepped_at = now
            history = (*rollout.history, RolloutEvent(now, shares[following], "step", why))
            rollout = replace(watcher.with_baseline(rollout), step=following, history=history)
            watcher.begin(rollout, None)


def main(runs: int) -> None:
    """Print the table."""
    plan = RolloutPlan(to="web-2", steps=(0.05, 0.25, 0.5, 1.0))
    print(f"{'of ' + str(runs) + ' rollouts':38} {'done':>5} {'back':>5} {'waits':>5} {'median s':>9} {'longest':>8}")
    for name, world in {**GOOD, **WORSE}.items():
        ends = [play(seed, world, plan) for seed in range(runs)]
        kinds = Counter(end for end, _, _ in ends)
        times = sorted(taken for _, taken, _ in ends)
        print(f"{name:38} {kinds['done']:5} {kinds['back']:5} {kinds['pause']:5} {times[runs // 2]:9.0f} {times[-1]:8.0f}", flush=True)


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 200)
