"""Measures how long keys are unavailable after their owner is killed, and during a planned shard move.

It runs a coordinator and four owners under continuous requests, none of which may fail.
"""

import time

from tests.harness.coordinator.processes import CoordinatorProcess, ask
from tests.harness.coordinator.shards import SET, ShardFleet, Traffic
from tests.harness.wait import wait_until

OWNERS = 4


def main(rounds: int) -> int:
    """``python -m loadtest shards``."""
    names = [f"web-{number}" for number in range(OWNERS)]
    moved, killed, failed = [], [], []
    for _ in range(rounds):
        with CoordinatorProcess({}) as head, ShardFleet([head], "exclusive", interval="600s", hold="30s") as fleet:
            fleet.start(*names, "front-1")
            fleet.settled(*names)
            with Traffic([fleet.agents["front-1"].egress], clients=8, post_share=0.0) as traffic:
                wait_until(lambda one=traffic: len(one.answered) > 500, "traffic")
                traffic.slowest_s = 0.0
                ask(head, "PUT", f"/v1/shard-owners/{names[0]}", {"drained": True})
                fleet.settled(*names[1:])
                moved.append(traffic.slowest_s)
                lost = {path for _, path, served_by in traffic.answered if served_by == names[1]}
                before = len(traffic.answered)
                at = time.monotonic()
                fleet.agents[names[1]].kill()
                fleet.owners[names[1]].kill()
                fleet.settled(*names[2:])
                wait_until(lambda one=traffic, since=before: len(one.answered) > since + 1000, "traffic after it")
            for when, path, error in traffic.failed:
                failed.append(f"{path}, {when - at:+.3f} s from the kill: {error}")
            first: dict[str, float] = {}
            for when, path, served_by in traffic.answered[before:]:
                if path in lost and served_by != names[1]:
                    first.setdefault(path, when - at)
            killed.append(max(first.values()))
    print(f"{rounds} rounds, set {SET} with {OWNERS} owners, {len(failed)} requests failed")
    for failure in failed:
        print(f"  {failure}")
    print(f"longest request while an owner's shards moved in order: {_shown(moved)}")
    print(f"from kill -9 of an owner to the last of its keys answered: {_shown(killed)}")
    return 1 if failed else 0


def _shown(found: list[float]) -> str:
    ordered = sorted(found)
    return f"median {ordered[len(ordered) // 2]:.2f} s, longest {ordered[-1]:.2f} s"
