"""The role-play workload in two regions: connect many users, find how many can be active, and kill an owner.

Exits 1 if a user misses a message, a token or an edit.
"""

import argparse
import os
import sys
import time
from math import ceil

from loadtest.users.builds import RELEASE, THIS_BUILD, add_build_options, chosen_builds
from loadtest.users.crowd import REPLY_TOKENS, TOKENS_PER_S
from loadtest.users.deliveries import Delivered
from loadtest.users.rig import OWNERS, Crowds, UserFleet, running
from tests.across.compat.builds import Build

SOCKETS_PER_AGENT = 13_000
"""A crowd also needs files for its rooms and requests."""
CLIENTS_MIN = 4
P99_MS_MAX = 100.0
ACTIVE_STEPS = (100, 150, 200, 300, 400, 600, 800, 1200, 1600, 2400, 3200, 4800, 6400)
SIZED_USERS = 100_000


class Trial:
    """One build under the workload."""

    def __init__(self, fleet: UserFleet, crowds: Crowds, seconds: float) -> None:
        self.is_complete = True
        self._fleet = fleet
        self._crowds = crowds
        self._seconds = seconds
        self._idle_cores: dict[str, float] = {}

    def connect(self, users: int) -> None:
        fleet = self._fleet
        empty_cores = fleet.cores(self._seconds / 4)
        empty_bytes = fleet.resident_bytes()
        began = time.monotonic()
        self._crowds.run("connect", users)
        print(f"{users:,} users connected in {time.monotonic() - began:.0f} s; the kernel lists {fleet.browser_sockets():,} sockets")
        before = fleet.cpu_s_by_kind()
        time.sleep(self._seconds)
        self._idle_cores = {kind: (used_s - before[kind]) / self._seconds for kind, used_s in fleet.cpu_s_by_kind().items()}
        per_user_kib = (fleet.resident_bytes() - empty_bytes) / users / 1024
        cores = sum(self._idle_cores.values())
        print(f"idle: {cores:.2f} cores, of which {empty_cores:.2f} without users; {per_user_kib:.1f} KiB per user")

    def most_active(self, steps: list[int]) -> int:
        """The highest step within the limit. One stall can fail a small step, so the search ends after two failures in a row."""
        held = 0
        failures = 0
        for active in steps:
            self._crowds.run("activate", active)
            self._crowds.run("join_rooms", active)
            self._crowds.run("play", active, self._seconds / 4)  # loads modules, and lets the set-up's writes drain
            if all(delivered.percentile_ms(0.99) <= P99_MS_MAX for delivered in self._play(active).values()):
                held = active
                failures = 0
            else:
                failures += 1
            if failures == 2:
                break
        return held

    def _play(self, active: int) -> dict[str, Delivered]:
        began = time.monotonic()
        before = self._fleet.cpu_s_by_kind()
        self._crowds.start("play", active, self._seconds)
        results = self._report(f"{active:,} active")
        elapsed_s = time.monotonic() - began
        cores = {}
        for kind, used_s in self._fleet.cpu_s_by_kind().items():
            above_idle_s = used_s - before[kind] - self._idle_cores[kind] * elapsed_s
            cores[kind] = above_idle_s / self._seconds * SIZED_USERS / active
        shares = ", ".join(f"{kind} {share:.0f}" for kind, share in cores.items())
        print(f"  {sum(cores.values()):.0f} cores for {SIZED_USERS:,} active users at this cost: {shares}", flush=True)
        return results

    def kill_owner(self, active: int) -> None:
        self._crowds.start("play", active, self._seconds)
        time.sleep(REPLY_TOKENS / TOKENS_PER_S)
        self._fleet.agents.pop(OWNERS[1]).kill()
        self._report(f"{active:,} active, with an owner killed")

    def _report(self, title: str) -> dict[str, Delivered]:
        results = self._crowds.delivered()
        print(title)
        for kind, delivered in results.items():
            print(f"  {kind}: {delivered}", flush=True)
            self.is_complete &= delivered.is_complete
        return results


def measure(build: Build, options: argparse.Namespace, *, kills_owner: bool) -> tuple[int, bool]:
    """The most active users, and whether everything arrived."""
    with running(build, max(ceil(options.users / SOCKETS_PER_AGENT), CLIENTS_MIN)) as (fleet, crowds):
        trial = Trial(fleet, crowds, options.seconds)
        trial.connect(options.users)
        held = trial.most_active([active for active in options.active if active <= options.users])
        if kills_owner:
            trial.kill_owner(held or options.active[0])
        return held, trial.is_complete


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m loadtest.users", description=__doc__)
    parser.add_argument("--users", type=int, default=100_000, help="connected users (default: 100,000)")
    parser.add_argument("--active", type=int, nargs="+", default=ACTIVE_STEPS, help="the numbers of active users to try, in rising order")
    parser.add_argument("--seconds", type=float, default=25, help="the length of each measurement (default: 25, one heartbeat)")
    add_build_options(parser)
    options = parser.parse_args(arguments)
    builds = chosen_builds(options)
    print(f"load average {os.getloadavg()[0]:.1f} before the run")
    held, is_complete = measure(builds[THIS_BUILD], options, kills_owner=True)
    print(f"{held:,} active users at a p99 of {P99_MS_MAX:g} ms")
    if RELEASE in builds:
        held_before, _ = measure(builds[RELEASE], options, kills_owner=False)
        print(f"release {RELEASE}: {held_before:,}")
    return 0 if is_complete else 1


if __name__ == "__main__":
    sys.exit(main())
