"""Simulates user requests, one event each."""

from array import array
from bisect import bisect_left
from heapq import heapify, heapreplace
from itertools import accumulate
from random import Random
from typing import Final

from agent.core.placement.slots import SLOTS
from tests.simulators.fleet.assumptions import Assumptions, FleetResult, Workload
from tests.simulators.fleet.control import Scaling, Shards, deaths, leaseless

ZONES: Final = "abc"
SCALED_EVERY_S: Final = 15.0
NEVER: Final = float("inf")


class World:
    """One run, fully determined by its `Workload` and `Assumptions`."""

    def __init__(self, workload: Workload, assumed: Assumptions) -> None:
        self.asked, self.assumed = workload, assumed
        self.random = Random(workload.seed)
        self.at = workload.seconds / 3
        self.services = max(round(workload.agents / workload.service), 1)
        self.ends = self._ends()
        self.shards = [Shards(list(range(service, workload.agents, self.services)), ZONES) for service in range(self.services)]
        failed = {number: at for number, at in enumerate(self.ends) if at < NEVER}
        for now, gone in deaths(failed, self.random):
            for service in sorted({number % self.services for number in gone}):
                self.shards[service].plan(now + assumed.push_s, {number for number in gone if number % self.services == service})
        self.no_lease = leaseless(workload, assumed, self.at, self.random)
        self.popular = list(accumulate((rank + 1) ** -workload.skew for rank in range(workload.keys)))
        self.fresh: list[dict[int, float]] = [{} for _ in range(workload.agents)]
        """Each agent's cache, as key → expiry time."""
        self.free = [0.0] * (int(workload.agents / workload.agents_per_core) + 1)
        """The time at which each core becomes idle."""
        self.waiting: dict[int, tuple[float, int]] = {}
        """User → (start of the wait, slot), while the slot has no owner."""
        self.took = array("d")
        self.cacheable = self.hits = self.failed = self.waited = 0
        self.busy_s = self.whole_s = 0.0

    def _ends(self) -> list[float]:
        """Return each agent's failure time."""
        workload = self.asked
        if workload.scenario == "zone":
            return [self.at if number % len(ZONES) == 0 else NEVER for number in range(workload.agents)]
        share = workload.share if workload.scenario == "agents" else 0.0
        gone = set(self.random.sample(range(workload.agents), round(share * workload.agents)))
        return [self.at if number in gone else NEVER for number in range(workload.agents)]

    def run(self) -> FleetResult:
        workload, random = self.asked, self.random
        home = [random.randrange(workload.agents) for _ in range(workload.users)]
        queue = [(random.random() * workload.think_s, user) for user in range(workload.users)]
        heapify(queue)
        while queue[0][0] < workload.seconds:
            now, user = queue[0]
            if user in self.waiting:
                began, slot = self.waiting.pop(user)
                done = self._owned(now, home[user], slot)
            else:
                while self.ends[home[user]] <= now:
                    home[user] = random.randrange(workload.agents)  # the agent is down, so the user connects to another
                began, done = now, self._ask(now, user, home[user])
                if user in self.waiting:
                    heapreplace(queue, (done, user))
                    continue
            self.took.append(done - began)
            heapreplace(queue, (done + random.uniform(0.5, 1.5) * workload.think_s, user))
        return self._result()

    def _ask(self, now: float, user: int, agent: int) -> float:
        """Return the request's completion time. If it leaves the user in `waiting`, return when the shard gets an owner."""
        workload, assumed, random = self.asked, self.assumed, self.random
        kind = random.random()
        if kind < workload.cached:
            self.cacheable += 1
            key = bisect_left(self.popular, random.random() * self.popular[-1])
            if self.fresh[agent].get(key, 0.0) > now:
                self.hits += 1
                return self._work(now, agent, assumed.hit_cpu_ms, assumed.hit_ms)
            self.fresh[agent][key] = now + workload.fresh_s
        elif kind < workload.cached + workload.sharded:
            slot = random.randrange(SLOTS)
            start = self._answered_from(now, agent, slot)
            if start == now:
                return self._owned(now, agent, slot)
            self.waited += 1
            self.whole_s = max(self.whole_s, start - self.at)
            if start - now > workload.hold_s:
                self.failed += 1
                return now + workload.hold_s
            self.waiting[user] = (now, slot)
            return start
        return self._work(now, agent, assumed.forward_cpu_ms, assumed.forward_ms)

    def _answered_from(self, now: float, agent: int, slot: int) -> float:
        """Return the earliest time at which the slot has a live owner with a lease."""
        shards = self.shards[agent % self.services]
        start = shards.answered_from(slot, now, self.ends)
        lost_at, back_at = self.no_lease[shards.owner(slot, start)] if start < NEVER else (NEVER, 0.0)
        return back_at if lost_at <= start < back_at else start

    def _owned(self, now: float, agent: int, slot: int) -> float:
        """Route a request through the owner's agent and return its completion time."""
        half_ms = self.assumed.shard_cpu_ms / 2
        sent = self._work(now, agent, half_ms, 0.0)
        return self._work(sent, self.shards[agent % self.services].owner(slot, now), half_ms, self.assumed.shard_ms - half_ms)

    def _work(self, now: float, agent: int, cpu_ms: float, least_ms: float) -> float:
        """Queue work on the agent's core and return its completion time. The minimum latency `least_ms` includes `cpu_ms`."""
        core = int(agent / self.asked.agents_per_core)
        begin = max(now, self.free[core])
        self.free[core] = begin + cpu_ms / 1000
        self.busy_s += cpu_ms / 1000
        done = begin + max(least_ms, cpu_ms) / 1000
        if now < self.ends[agent] < done:
            self.failed += 1
        return done

    def _replicas(self, requests_per_s: float) -> tuple[int, int, int]:
        """Return the initial, minimum and final replica counts. Failed replicas are replaced, as in a ReplicaSet."""
        workload = self.asked
        each = requests_per_s / self.services
        fewest = last = 0
        for service in range(self.services):
            members = [self.ends[number] for number in range(service, workload.agents, self.services)]
            scaling, ready, least = Scaling(len(members), each, workload.start_up_s), len(members), len(members)
            starting: list[float] = []
            for step in range(int(workload.seconds / SCALED_EVERY_S) + 1):
                now = step * SCALED_EVERY_S
                alive = sum(at > now for at in members)
                ready = alive + sum(at <= now for at in starting)
                least = min(least, ready)
                starting += [now + workload.start_up_s] * (scaling.decide(now, ready, each) - alive - len(starting))
            fewest, last = fewest + least, last + ready
        return workload.agents, fewest, last

    def _result(self) -> FleetResult:
        workload, assumed = self.asked, self.assumed
        ordered = sorted(self.took)
        rate = len(ordered) / workload.seconds
        return FleetResult(
            requests=len(ordered),
            requests_per_s=rate,
            hit_ratio=self.hits / max(self.cacheable, 1),
            p50_ms=ordered[len(ordered) // 2] * 1000,
            p99_ms=ordered[len(ordered) * 99 // 100] * 1000,
            longest_s=ordered[-1],
            failed=self.failed,
            waited=self.waited,
            whole_s=self.whole_s,
            agent_cores=self.busy_s / workload.seconds + assumed.idle_cpu * workload.agents,
            memory_gib=assumed.memory_mib * workload.agents / 1024,
            coordinator_cpu=assumed.coordinator_idle_cpu + assumed.coordinator_cpu_ms * workload.agents / 1000,
            coordinator_kb_s=assumed.coordinator_bytes * workload.agents / 1000,
            plans=sum(one.plans for one in self.shards),
            keys_moved=sum(one.keys_moved for one in self.shards) / self.services,
            replicas=self._replicas(rate),
        )


def simulate(workload: Workload, assumed: Assumptions) -> FleetResult:
    return World(workload, assumed).run()
