"""Runs the production coordinator logic on the simulated fleet.

`agent.core.control.lease` detects failures, `agent.core.placement` reassigns shards and `agent.core.scaling` sets replica counts.
"""

from bisect import bisect_right
from random import Random
from typing import Final

from agent.core.control.lease import DEAD, LivenessDetector, Timings
from agent.core.placement.handover import settle
from agent.core.placement.model import Loads, Member, Rules, Slice
from agent.core.placement.slicer import plan_slices
from agent.core.scaling.engine import Engine, Observation
from agent.core.scaling.policy import Policy, Target
from agent.core.scaling.targets import Reading
from agent.sim.fleet.assumptions import Assumptions, Workload

LOOK_S: Final = 0.25
"""The coordinator looks for silent agents so often."""
BACK_S: Final = 1.0
"""Within which agents are with a new leader, each at a time of its own."""
HEADROOM: Final = 0.8
"""Replicas are to be this busy, of what they have before anything happens: a little more than that is no reason to add any."""


class Shards:
    """One service's exclusive shards over time: from each of `since` on, the slices of that place."""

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
        """Owners that are gone have let go for certain: others have their slices from `at` on."""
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
        """By the map that agents have then."""
        place = bisect_right(self.since, now) - 1
        return self._owners[place][bisect_right(self._starts[place], slot) - 1]

    def answered_from(self, slot: int, now: float, ends: list[float]) -> float:
        """When an owner that lives has the slot, from `now` on."""
        at = now
        for later in (*self.since[bisect_right(self.since, now) :], float("inf")):
            if ends[self.owner(slot, at)] > at:
                return at
            at = later
        return at


def deaths(failed: dict[int, float], random: Random) -> list[tuple[float, set[int]]]:
    """When the coordinator takes which of these for dead. failed: agents, and when each ended."""
    judge = LivenessDetector(Timings())
    heard = {number: at - random.random() * judge.timings.beat_s for number, at in failed.items()}
    now = min(failed.values(), default=0.0)
    judge.begin(now - 60.0)
    judge.look(now)
    found = []
    while heard:
        now += LOOK_S
        judge.look(now)
        dead = {number for number, at in heard.items() if judge.state(at, now) == DEAD}
        if dead:
            found.append((now, dead))
            heard = {number: at for number, at in heard.items() if number not in dead}
    return found


def leaseless(asked: Workload, assumed: Assumptions, at: float, random: Random) -> list[tuple[float, float]]:
    """For each agent, from when until when it may not answer for exclusive shards as it hears no coordinator."""
    if asked.scenario not in ("leader", "coordinators"):
        return [(float("inf"), 0.0)] * asked.agents
    timings = Timings()
    back = at + (assumed.leader_s if asked.scenario == "leader" else asked.cut_s)
    return [(at - random.random() * timings.beat_s + timings.lease_s, back + random.random() * BACK_S) for _ in range(asked.agents)]


class Scaling:
    """Of one service, by the requests that each replica has."""

    def __init__(self, replicas: int, requests_per_s: float, start_up_s: float) -> None:
        target = max(requests_per_s / replicas / HEADROOM, 1e-6)
        self.engine = Engine(
            Policy(
                max_replicas=10 * replicas, metrics=(Target(metric="requests", value=target),), start_up=start_up_s, min_replicas=replicas
            )
        )
        self.wished = replicas

    def decide(self, now: float, ready: int, requests_per_s: float) -> int:
        """Replicas that there should be from now on."""
        readings = (Reading(True, {"requests": requests_per_s / max(ready, 1)}),) * ready
        found = self.engine.decide(now, now, Observation(self.wished, readings, requests_per_s)).replicas
        self.engine.pace.changed(now, found - self.wished)
        self.wished = found
        return found
