"""Simulates user requests, one event each."""

from array import array
from bisect import bisect_left
from heapq import heapify, heapreplace
from itertools import accumulate
from random import Random
from typing import Final

from agent.core.placement.slots import SLOTS
from agent.sim.fleet.assumptions import Assumptions, FleetResult, Workload
from agent.sim.fleet.control import Scaling, Shards, deaths, leaseless

ZONES: Final = "abc"
SCALED_EVERY_S: Final = 15.0
NEVER: Final = float("inf")


class World:
    """One run. The same `Workload` and `Assumptions` give the same one."""

    def __init__(self, asked: Workload, assumed: Assumptions) -> None:
        self.asked, self.assumed = asked, assumed
        self.random = Random(asked.seed)
        self.at = asked.seconds / 3
        self.services = max(round(asked.agents / asked.service), 1)
        self.ends = self._ends()
        self.shards = [Shards(list(range(service, asked.agents, self.services)), ZONES) for service in range(self.services)]
        failed = {number: at for number, at in enumerate(self.ends) if at < NEVER}
        for now, gone in deaths(failed, self.random):
            for service in sorted({number % self.services for number in gone}):
                self.shards[service].plan(now + assumed.push_s, {number for number in gone if number % self.services == service})
        self.no_lease = leaseless(asked, assumed, self.at, self.random)
        self.popular = list(accumulate((rank + 1) ** -asked.skew for rank in range(asked.keys)))
        self.fresh: list[dict[int, float]] = [{} for _ in range(asked.agents)]
        """For each agent, until when it has the answer for a key."""
        self.free = [0.0] * (int(asked.agents / asked.agents_per_core) + 1)
        """When each core has done what it was given."""
        self.waiting: dict[int, tuple[float, int]] = {}
        """Users whose shard has no owner: since when, and the slot."""
        self.took = array("d")
        self.cacheable = self.hits = self.failed = self.waited = 0
        self.busy_s = self.whole_s = 0.0

    def _ends(self) -> list[float]:
        """When each agent ends."""
        asked = self.asked
        if asked.scenario == "zone":
            return [self.at if number % len(ZONES) == 0 else NEVER for number in range(asked.agents)]
        share = asked.share if asked.scenario == "agents" else 0.0
        gone = set(self.random.sample(range(asked.agents), round(share * asked.agents)))
        return [self.at if number in gone else NEVER for number in range(asked.agents)]

    def run(self) -> FleetResult:
        """All of it."""
        asked, random = self.asked, self.random
        home = [random.randrange(asked.agents) for _ in range(asked.users)]
        queue = [(random.random() * asked.think_s, user) for user in range(asked.users)]
        heapify(queue)
        while queue[0][0] < asked.seconds:
            now, user = queue[0]
            if user in self.waiting:
                began, slot = self.waiting.pop(user)
                done = self._owned(now, home[user], slot)
            else:
                while self.ends[home[user]] <= now:
                    home[user] = random.randrange(asked.agents)  # it takes no connections: the user's next one goes elsewhere
                began, done = now, self._ask(now, user, home[user])
                if user in self.waiting:
                    heapreplace(queue, (done, user))
                    continue
            self.took.append(done - began)
            heapreplace(queue, (done + random.uniform(0.5, 1.5) * asked.think_s, user))
        return self._found()

    def _ask(self, now: float, user: int, agent: int) -> float:
        """When the user has an answer; or, where the user is in `waiting` then, when the shard has an owner."""
        asked, assumed, random = self.asked, self.assumed, self.random
        kind = random.random()
        if kind < asked.cached:
            self.cacheable += 1
            key = bisect_left(self.popular, random.random() * self.popular[-1])
            if self.fresh[agent].get(key, 0.0) > now:
                self.hits += 1
                return self._work(now, agent, assumed.hit_cpu_ms, assumed.hit_ms)
            self.fresh[agent][key] = now + asked.fresh_s
        elif kind < asked.cached + asked.sharded:
            slot = random.randrange(SLOTS)
            start = self._answered_from(now, agent, slot)
            if start == now:
                return self._owned(now, agent, slot)
            self.waited += 1
            self.whole_s = max(self.whole_s, start - self.at)
            if start - now > asked.hold_s:
                self.failed += 1
                return now + asked.hold_s
            self.waiting[user] = (now, slot)
            return start
        return self._work(now, agent, assumed.forward_cpu_ms, assumed.forward_ms)

    def _answered_from(self, now: float, agent: int, slot: int) -> float:
        """From when on an owner lives and may answer."""
        shards = self.shards[agent % self.services]
        start = shards.answered_from(slot, now, self.ends)
        lost_at, back_at = self.no_lease[shards.owner(slot, start)] if start < NEVER else (NEVER, 0.0)
        return back_at if lost_at <= start < back_at else start

    def _owned(self, now: float, agent: int, slot: int) -> float:
        """By way of the owner's agent."""
        half_ms = self.assumed.shard_cpu_ms / 2
        sent = self._work(now, agent, half_ms, 0.0)
        return self._work(sent, self.shards[agent % self.services].owner(slot, now), half_ms, self.assumed.shard_ms - half_ms)

    def _work(self, now: float, agent: int, cpu_ms: float, least_ms: float) -> float:
        """The agent's core does one thing after the other; `least_ms` has this one's CPU in it."""
        core = int(agent / self.asked.agents_per_core)
        begin = max(now, self.free[core])
        self.free[core] = begin + cpu_ms / 1000
        self.busy_s += cpu_ms / 1000
        done = begin + max(least_ms, cpu_ms) / 1000
        if now < self.ends[agent] < done:
            self.failed += 1
        return done

    def _replicas(self, requests_per_s: float) -> tuple[int, int, int]:
        """Before, fewest and at the end. What failed is started again elsewhere, as a ReplicaSet does."""
        asked = self.asked
        each = requests_per_s / self.services
        fewest = last = 0
        for service in range(self.services):
            members = [self.ends[number] for number in range(service, asked.agents, self.services)]
            scaling, ready, least = Scaling(len(members), each, asked.start_up_s), len(members), len(members)
            starting: list[float] = []
            for step in range(int(asked.seconds / SCALED_EVERY_S) + 1):
                now = step * SCALED_EVERY_S
                alive = sum(at > now for at in members)
                ready = alive + sum(at <= now for at in starting)
                least = min(least, ready)
                starting += [now + asked.start_up_s] * (scaling.decide(now, ready, each) - alive - len(starting))
            fewest, last = fewest + least, last + ready
        return asked.agents, fewest, last

    def _found(self) -> FleetResult:
        asked, assumed = self.asked, self.assumed
        ordered = sorted(self.took)
        rate = len(ordered) / asked.seconds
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
            agent_cores=self.busy_s / asked.seconds + assumed.idle_cpu * asked.agents,
            memory_gib=assumed.memory_mib * asked.agents / 1024,
            coordinator_cpu=assumed.coordinator_idle_cpu + assumed.coordinator_cpu_ms * asked.agents / 1000,
            coordinator_kb_s=assumed.coordinator_bytes * asked.agents / 1000,
            plans=sum(one.plans for one in self.shards),
            keys_moved=sum(one.keys_moved for one in self.shards) / self.services,
            replicas=self._replicas(rate),
        )


def simulate(asked: Workload, assumed: Assumptions) -> FleetResult:
    """What becomes of the fleet."""
    return World(asked, assumed).run()
