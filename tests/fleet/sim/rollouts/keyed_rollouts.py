"""Rollouts whose requests are no independent samples: rooms that differ in speed, and pages behind a cache.

`python -m tests.fleet.sim.rollouts.keyed_rollouts` prints how they end with the agents' tallies, and with their totals alone.
"""

import sys
from bisect import bisect_left
from collections import Counter
from random import Random
from statistics import median

import msgspec
from msgspec import Struct

from agent.core.latency import bucket_of, pack
from agent.core.tally import GROUPS, KEYLESS, MISSED, Tally
from agent.fleet.coordinator.rollouts.core.steps import RolloutPlan
from agent.proxy.telemetry.counters import LATENCY_BOUNDS_S
from tests.fleet.sim.rollouts.rollouts import Version, run_rollout

REQUESTS_PER_S = 50
MEDIAN_S = 0.2
PAGES, PAGE_S, LIFETIME_S = 300, 2.0, 300.0
DEFAULT = RolloutPlan(to="web-2")
GUIDE = RolloutPlan(to="web-2", steps=(0.5, 1.0), step_for=15.0)


class World(Struct, frozen=True, kw_only=True):
    plan: RolloutPlan = DEFAULT
    rooms: int = 0
    """0 splits at random."""
    deviation: float = 0.6
    """Of the logarithm of the rooms' typical latencies."""
    pages: float = 0.0
    """The share of the requests that read a slow, cacheable page."""
    slower: float = 1.0
    affected: float = 1.0
    """The share of the new version's requests that are slower."""
    slower_pages: float = 1.0
    failing_pages: float = 0.0


EQUAL = {
    "12 rooms, the guide's steps": World(rooms=12, plan=GUIDE),
    "30 rooms": World(rooms=30),
    "300 rooms": World(rooms=300),
    "3,000 rooms": World(rooms=3000),
    "cached pages": World(pages=0.5),
    "cached pages, 300 rooms": World(pages=0.5, rooms=300),
}
BROKEN = {
    "12 rooms, 5 times as slow": World(rooms=12, slower=5.0, plan=RolloutPlan(to="web-2", steps=(0.5, 1.0))),
    "300 rooms, 5 times as slow": World(rooms=300, slower=5.0),
    "300 rooms, a fifth of the requests slow": World(rooms=300, slower=20.0, affected=0.2),
    "3,000 rooms, 3 times as slow": World(rooms=3000, slower=3.0),
    "cached pages, 5 times as slow": World(pages=0.5, slower=5.0, slower_pages=5.0),
    "cached pages that fail": World(pages=0.5, failing_pages=1.0),
}


class TalliedVersion(Version):
    def __init__(self, random):
        super().__init__(random)
        self.tally = None
        self.fresh_until = {}

    def answer(self, group, took_s, has_failed=False):
        self.requests += 1
        self.errors += has_failed
        self.first_bytes[bucket_of(took_s)] += 1
        self.latency[bisect_left(LATENCY_BOUNDS_S, took_s)] += 1
        if self.tally is not None:
            self.tally.add_first_byte(group, took_s)
            self.tally.add_end(group, took_s).errors += has_failed


def play(seed, world, has_tallies=True):
    """How the rollout ended, after how many seconds, and why."""
    random = Random(seed)
    versions = {"web": TalliedVersion(random), "web-2": TalliedVersion(random)}
    rooms = [(random.random(), random.lognormvariate(0.0, world.deviation)) for _ in range(world.rooms)]
    versions["web"].fresh_until = {page: random.uniform(0, LIFETIME_S) for page in range(PAGES)}
    now = 0.0

    def read_page(version, is_new):
        page = random.randrange(PAGES)
        if version.fresh_until.get(page, 0.0) < now:
            has_failed = is_new and random.random() < world.failing_pages
            version.fresh_until[page] = 0.0 if has_failed else now + LIFETIME_S
            version.answer(MISSED, PAGE_S * random.lognormvariate(0.0, 0.3) * (world.slower_pages if is_new else 1.0), has_failed)

    def serve(share, *_):
        nonlocal now
        now += world.plan.window
        for _ in range(round(world.plan.window * REQUESTS_PER_S)):
            is_page = random.random() < world.pages
            draw, factor = random.choice(rooms) if rooms and not is_page else (random.random(), 1.0)
            is_new = draw >= 1.0 - share
            version = versions["web-2" if is_new else "web"]
            if is_page:
                read_page(version, is_new)
                continue
            factor *= world.slower if is_new and random.random() < world.affected else 1.0
            version.answer(int(draw * GROUPS) if rooms else KEYLESS, MEDIAN_S * factor * random.lognormvariate(0.0, 0.3))
        return {
            "services": {name: version.stats() for name, version in versions.items()},
            "first_bytes": {name: pack(version.first_bytes) for name, version in versions.items()},
            "tallies": {name: msgspec.to_builtins(version.tally, str_keys=True) for name, version in versions.items() if version.tally},
        }

    def on_thresholds(thresholds):
        for name, wanted in thresholds.items():
            if has_tallies and (versions[name].tally is None or versions[name].tally.thresholds != wanted):
                versions[name].tally = Tally(wanted)

    return run_rollout(world.plan, serve, on_thresholds)


def main(runs):
    print(f"{f'rolled back of {runs}, and the median seconds':42} {'tallies':>11} {'totals':>11}")
    for name, world in {**EQUAL, **BROKEN}.items():
        cells = []
        for has_tallies in (True, False):
            ends = [play(seed, world, has_tallies) for seed in range(runs)]
            taken = [seconds for end, seconds, _ in ends if end == "back"]
            cells.append(f"{Counter(end for end, _, _ in ends)['back']:5} {median(taken or [0]):5.0f}")
        print(f"{name:42}", *cells, flush=True)


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 100)
