"""Runs the production coordinator logic on the simulated fleet.

`agent.fleet.control.core.lease` detects failures, `agent.core.placement` reassigns shards and `agent.fleet.coordinator.scaling.core` sets
replica counts.
"""

from bisect import bisect_right
from random import Random
from typing import Final

from agent.core.placement.model import Loads, Member, Rules, Slice
from agent.fleet.control.core.lease import DEAD, LivenessDetector, Timings
from agent.fleet.coordinator.scaling.core.engine import Engine, Observation
from agent.fleet.coordinator.scaling.core.policy import Policy, Target
from agent.fleet.coordinator.scaling.core.targets import Reading
from agent.fleet.placement.handover import settle
from agent.fleet.placement.slicer import plan_slices
from tests.simulators.fleet.assumptions import Assumptions, Workload

POLL_S: Final = 0.25
"""The coordinator's liveness check interval."""
BACK_S: Final = 1.0
"""Agents reconnect to a new leader at random times within this window."""
HEADROOM: Final = 0.8
"""Initial load as a fraction of the scaling target, so a small increase adds no replicas."""


class Shards:
    """The history of one service's exclusive shard maps. `since` holds the time each took effect."""

    def __init__(self, members: list[int], zones: str) -> None:
        self._members = {str(number): Member(str(number), zones[number % len(zones)]) for number in members}
        self._loads = Loads()
        self._slices: tuple[Slice, ...] = ()
        self.since: list[float] = []
        self._starts: list[list[int]] = []
        self._owners: list[list[int]] = []
        self.plans = 0
        self.keys_moved = 0.0
        self.plan(0.0, set())

    def plan(self, at: float, gone: set[int]) -> None:
        """Reassign the slices of dead owners, effective at time `at`."""
        for number in gone:
            self._members.pop(str(number), None)
        version = len(self.since) + 1
        plan = plan_slices(self._slices, self._members.values(), self._loads, Rules(), version, (), not self._slices)
        if self._slices:
            self.plans += 1
            self.keys_moved += plan.keys_forced
        self._slices = settle(plan.slices, version, lambda owner, one: True)
        self.since.append(at)
        self._starts.append([one.start for one in self._slices])
        self._owners.append([int(one.owners[0]) for one in self._slices])

    def owner(self, slot: int, now: float) -> int:
        """Return the slot's owner in the map in effect at `now`."""
        index = bisect_right(self.since, now) - 1
        return self._owners[index][bisect_right(self._starts[index], slot) - 1]

    def answered_from(self, slot: int, now: float, ends: list[float]) -> float:
        """Return the earliest time from `now` at which the slot has a live owner."""
        at = now
        for later in (*self.since[bisect_right(self.since, now) :], float("inf")):
            if ends[self.owner(slot, at)] > at:
                return at
            at = later
        return at


def deaths(failed: dict[int, float], random: Random) -> list[tuple[float, set[int]]]:
    """Return (time, agents) for each detection of dead agents. `failed` maps agents to their failure times."""
    detector = LivenessDetector(Timings())
    last_heartbeat = {number: at - random.random() * detector.timings.beat_s for number, at in failed.items()}
    now = min(failed.values(), default=0.0)
    detector.begin(now - 60.0)
    detector.poll(now)
    found = []
    while last_heartbeat:
        now += POLL_S
        detector.poll(now)
        dead = {number for number, at in last_heartbeat.items() if detector.state(at, now) == DEAD}
        if dead:
            found.append((now, dead))
            last_heartbeat = {number: at for number, at in last_heartbeat.items() if number not in dead}
    return found


def leaseless(workload: Workload, assumed: Assumptions, at: float, random: Random) -> list[tuple[float, float]]:
    """Return the interval in which each agent has no lease, and so cannot serve exclusive shards."""
    if workload.scenario not in ("leader", "coordinators"):
        return [(float("inf"), 0.0)] * workload.agents
    timings = Timings()
    back = at + (assumed.leader_s if workload.scenario == "leader" else workload.cut_s)
    return [(at - random.random() * timings.beat_s + timings.lease_s, back + random.random() * BACK_S) for _ in range(workload.agents)]


class Scaling:
    """Scales one service on requests per replica."""

    def __init__(self, replicas: int, requests_per_s: float, start_up_s: float) -> None:
        target = max(requests_per_s / replicas / HEADROOM, 1e-6)
        self.engine = Engine(
            Policy(
                max_replicas=10 * replicas, metrics=(Target(metric="requests", value=target),), start_up=start_up_s, min_replicas=replicas
            )
        )
        self.desired = replicas

    def decide(self, now: float, ready: int, requests_per_s: float) -> int:
        """Return the new desired replica count."""
        readings = (Reading(ready=True, metrics={"requests": requests_per_s / max(ready, 1)}),) * ready
        found = self.engine.decide(now, now, Observation(self.desired, readings, requests_per_s)).replicas
        self.engine.pace.changed(now, found - self.desired)
        self.desired = found
        return found
