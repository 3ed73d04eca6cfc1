"""Connect many users with real tokens and sockets, let some take turns, and kill an owner. Exits 1 if a user misses a message."""

import argparse
import os
import sys
import time
from math import ceil

from loadtest.users.builds import current_build, release_build
from loadtest.users.rig import OWNERS, Crowds, UserFleet, running

SOCKETS_PER_AGENT = 15_000
WARM_UP_S = 10.0


def measure_idle(fleet: UserFleet, crowds: Crowds, users: int, seconds: float) -> None:
    empty_cores = fleet.cores(seconds / 5)
    empty_bytes = fleet.resident_bytes()
    began = time.monotonic()
    crowds.run("connect", users)
    print(f"{users:,} users connected in {time.monotonic() - began:.0f} s; the kernel lists {fleet.browser_sockets():,} sockets")
    time.sleep(seconds / 5)
    cores = fleet.cores(seconds)
    per_user_us = (cores - empty_cores) / users * 1e6
    per_user_kib = (fleet.resident_bytes() - empty_bytes) / users / 1024
    print(f"idle: {cores:.2f} cores, of which {empty_cores:.2f} without users; {per_user_us:.1f} µs/s and {per_user_kib:.1f} KiB per user")


def report(title: str, crowds: Crowds) -> bool:
    """Waits for the turns. Returns whether every message arrived."""
    delivered = crowds.delivered()
    print(f"{title}: {delivered}")
    return delivered.is_complete


def measure_turns(fleet: UserFleet, crowds: Crowds, options: argparse.Namespace) -> bool:
    crowds.start("take_turns", options.active[0], min(WARM_UP_S, options.seconds))
    passed = report("warm-up", crowds)
    for active in options.active:
        before = fleet.cpu_s()
        crowds.start("take_turns", active, options.seconds)
        passed &= report(f"{options.users:,} connected, {active:,} active", crowds)
        print(f"  agents and database: {(fleet.cpu_s() - before) / options.seconds:.2f} cores")
    crowds.start("take_turns", options.active[0], options.seconds)
    time.sleep(options.seconds / 5)
    fleet.agents.pop(OWNERS[1]).kill()
    return report(f"{options.active[0]:,} active, with an owner killed", crowds) and passed


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m loadtest.users", description=__doc__)
    parser.add_argument("--users", type=int, default=100_000, help="connected users, each with two watches (default: 100,000)")
    parser.add_argument(
        "--active", type=int, nargs="*", default=[2000, 4000], help="users who take a turn every 20 s, in each window (2000 4000)"
    )
    parser.add_argument("--seconds", type=float, default=50, help="the length of each measurement (default: 50, two heartbeats)")
    parser.add_argument("--release", action="store_true", help="measure release 0.3.0, with a long poll for each watch")
    options = parser.parse_args(arguments)
    build = release_build() if options.release else current_build()
    sockets = options.users * (2 if options.release else 1)
    print(f"load average {os.getloadavg()[0]:.1f} before the run")
    with running(build, ceil(sockets / SOCKETS_PER_AGENT), is_live=not options.release) as (fleet, crowds):
        measure_idle(fleet, crowds, options.users, options.seconds)
        return 0 if not options.active or measure_turns(fleet, crowds, options) else 1


if __name__ == "__main__":
    sys.exit(main())
