"""Rollouts of a service whose replies last for several windows, and whose users often stop them. The agent's counters are real.

`python -m tests.fleet.sim.rollouts.streaming_rollouts` prints how often each kind of version is promoted, and how long that takes.
"""

import heapq
import sys
from collections import Counter
from functools import partial
from itertools import count
from math import inf
from random import Random

from msgspec import Struct

from agent.core.latency import pack
from agent.fleet.coordinator.rollouts.core.steps import RolloutPlan
from agent.proxy import flags
from agent.proxy.telemetry.counters import PASS, ServiceCounters
from agent.proxy.telemetry.outcomes import count_symptoms, failure_of
from tests.fleet.sim.rollouts.rollouts import run_rollout

PLAN = RolloutPlan(to="web-2", steps=(0.05, 0.25, 0.5, 1.0))
REQUESTS_PER_S = 20


class Replies(Struct, frozen=True, kw_only=True):
    """Median times, and the shares of replies that users stop, that break off, that hang and that get 404."""

    first_byte_s: float = 0.11
    duration_s: float = 15.0
    stopped: float = 0.4
    broken: float = 0.005
    hung: float = 0.0
    not_found: float = 0.02


UNSTREAMED = Replies(first_byte_s=15.0, duration_s=0.001)
GOOD = {"streamed replies": (Replies(), Replies()), "whole replies after 15 s": (UNSTREAMED, UNSTREAMED)}
WORSE = {
    "a tenth of the streams break": (Replies(), Replies(broken=0.1)),
    "a tenth of the requests hang": (Replies(), Replies(hung=0.1)),
    "404 for everything": (Replies(), Replies(not_found=1.0)),
    "first byte after 420 ms, not 110": (Replies(), Replies(first_byte_s=0.42)),
}


class Caller:
    def __init__(self, seed, old, new):
        self._random = Random(seed)
        self._versions = {"web": (old, ServiceCounters("web")), "web-2": (new, ServiceCounters("web-2"))}
        self._now = 0.0
        self._events = []
        self._order = count()

    def serve(self, share, *_):
        for _ in range(round(PLAN.window * REQUESTS_PER_S)):
            version = self._versions["web-2" if self._random.random() < share else "web"]
            self._request(self._now + self._random.uniform(0, PLAN.window), *version)
        self._now += PLAN.window
        while self._events and self._events[0][0] <= self._now:
            heapq.heappop(self._events)[2]()
        every = [counters for _, counters in self._versions.values()]
        return {
            "services": {counters.name: _report(counters) for counters in every},
            "first_bytes": {one.name: pack(dict(enumerate(one.first_byte))) for one in every},
        }

    def _request(self, started, replies, counters):
        random = self._random
        first_byte_s = inf if random.random() < replies.hung else replies.first_byte_s * random.lognormvariate(0, 0.3)
        end_s, status, flag = first_byte_s + replies.duration_s * random.lognormvariate(0, 0.5), 200, ""
        if random.random() < replies.not_found:
            first_byte_s, end_s, status = 0.002, 0.002, 404
        elif end_s == inf or random.random() < replies.stopped:
            end_s, flag = min(end_s, 20.0) * random.random(), flags.DOWNSTREAM_CLOSED
        elif random.random() < replies.broken:
            end_s, flag = first_byte_s, flags.UPSTREAM_RESET
        counters.in_flight += 1
        silent_s = inf if end_s < first_byte_s else 0.05
        self._at(started + min(first_byte_s, end_s), partial(counters.record_first_byte, min(first_byte_s, end_s)))
        self._at(started + end_s, partial(_finish, counters, status, flag, end_s, silent_s))

    def _at(self, moment, event):
        heapq.heappush(self._events, (moment, next(self._order), event))


def _finish(counters, status, flag, elapsed_s, silent_s):
    counters.in_flight -= 1
    counters.record(PASS, status, elapsed_s)
    if failure := failure_of(status, -1, flag, is_local=False):
        counters.failures[failure] += 1
    else:
        count_symptoms(counters, status, -1, flag, silent_s)


def _report(counters):
    series = [one for one in counters.table if one is not None]
    return {
        "requests": sum(one.count for one in series),
        "errors": counters.failed(),
        "latency": list(map(sum, zip(*(one.buckets for one in series), strict=True))),
        "in_flight": counters.in_flight,
        "rejected": counters.rejected,
        "abandoned": counters.abandoned,
    }


def play(seed, old, new):
    caller = Caller(seed, old, new)
    for _ in range(12):  # the old version has been running
        caller.serve(0.0)
    return run_rollout(PLAN, caller.serve)


def main(runs):
    print(f"{f'of {runs} rollouts':38} {'done':>5} {'back':>5} {'waits':>5} {'median s':>9}")
    for name, versions in (GOOD | WORSE).items():
        ends = [play(seed, *versions) for seed in range(runs)]
        kinds, times = Counter(end for end, _, _ in ends), sorted(taken for _, taken, _ in ends)
        print(f"{name:38} {kinds['done']:5} {kinds['back']:5} {kinds['pause']:5} {times[runs // 2]:9.0f}", flush=True)


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 200)
