"""Agents and coordinators in simulated time, with clock drift, pauses, broken connections and stale leaders.

Uses the real `Fleet` and `Lease`.
"""

import heapq
from collections.abc import Callable
from random import Random
from typing import Any

from agent.fleet.control.core.lease import Lease
from agent.fleet.control.core.messages import FromAgent, Heartbeat, HeartbeatAck, Redirect, Register, Welcome, from_coordinator
from agent.fleet.coordinator.fleet import AgentRecord, Fleet, Happening
from tests.simulators.delays import straggler_delay_s

DRIFT = 0.03
"""Per clock, in either direction: up to 6 % between two."""
TERM_S = 4.0
"""How long a leader's term outlives its last renewal."""


class Machine:
    """A process with its own clock. Events queue while it is paused, and then run in any order."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.rate = 1.0 + world.rng.uniform(-DRIFT, DRIFT)
        self.offset = world.rng.uniform(0.0, 1000.0)
        self.asleep_until = 0.0

    def clock(self) -> float:
        return self.offset + self.world.now * self.rate

    def true(self, local: float) -> float:
        return (local - self.offset) / self.rate

    def after(self, local_s: float, work: Callable[[], None]) -> None:
        self.world.at(self.world.now + local_s / self.rate, lambda: self.run(work))

    def run(self, work: Callable[[], None]) -> None:
        """Run now, or queue until the machine resumes."""
        if self.asleep_until > self.world.now:
            self.world.at(self.asleep_until + self.world.rng.random() * 1e-6, lambda: self.run(work))
        else:
            work()


class Head(Machine):
    """A coordinator."""

    def __init__(self, world: World, name: str) -> None:
        super().__init__(world)
        self.name = name
        self.fleet = Fleet(now=self.clock, name=name)
        self.fleet.send_to_agent = self.fleet.topics.send_to_agent = self._say
        self.fleet.watch(self._judge)
        self._look()

    def _look(self) -> None:
        self.fleet.poll()
        self.after(self.fleet.timings.beat_s / 4, self._look)

    def _say(self, agent: str, data: bytes) -> bool:
        member = self.world.agents[int(agent)]
        if member.head is not self:
            return False
        self.world.carry(member, member.connection, lambda: member.hear(from_coordinator(data)))
        return True

    def _judge(self, happening: Happening, record: AgentRecord) -> None:
        if happening == "dead":
            self.world.deaths += 1
            member = self.world.agents[int(record.id)]
            ends = member.true(member.lease.until)
            if ends > self.world.now:
                self.world.wrong.append(f"{self.name} took {record.id} for dead at {self.world.now}, and its lease lasts until {ends}")


class Member(Machine):
    """An agent."""

    def __init__(self, world: World, name: str) -> None:
        super().__init__(world)
        self.name = name
        self.lease = Lease()
        self.head: Head | None = None
        self.connection = 0
        self.welcome = False
        self._entered_at = 0.0
        self._beat()

    def connect(self, head: Head) -> None:
        self.connection += 1
        self.head = head
        self.welcome = False
        self._entered_at = self.clock()
        self._say(Register(1, 1 + int(self.name)))

    def _say(self, message: FromAgent) -> None:
        head, connection = self.head, self.connection
        if head is not None:
            self.world.carry(head, None, lambda: head.fleet.on_message(self.name, message, 10) if connection == self.connection else None)

    def _beat(self) -> None:
        if self.head is None or not self.welcome or self.world.rng.random() < 0.02:
            self.connect(self.world.rng.choice(self.world.heads))
        else:
            self._say(Heartbeat(self.lease.beat(self.clock())))
        self.after(1.0, self._beat)

    def hear(self, message: Any) -> None:
        if isinstance(message, Welcome):
            self.lease.begin(self._entered_at if message.counts else 0.0, message.lease_s)
            self.welcome = True
        elif isinstance(message, HeartbeatAck) and self.welcome:
            self.lease.answered(message.number)
        elif isinstance(message, Redirect):
            self.head = None


class World:
    """Runs one seed."""

    def __init__(self, seed: int, heads: int = 2, agents: int = 6, stragglers: float = 0.0) -> None:
        self._stragglers = stragglers
        self.rng = Random(seed)
        self.now = 0.0
        self.deaths = 0
        self.wrong: list[str] = []
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._count = 0
        self._term = 0
        self.heads = [Head(self, f"head-{number}") for number in range(heads)]
        self.agents = [Member(self, str(number)) for number in range(agents)]
        self._elect()
        self._disturb()

    def at(self, when: float, work: Callable[[], None]) -> None:
        self._count += 1
        heapq.heappush(self._events, (when, self._count, work))

    def carry(self, to: Machine, connection: int | None, work: Callable[[], None]) -> None:
        """Send a message. It is lost with its connection. Except for stragglers, it is reordered only slightly."""
        member = to if isinstance(to, Member) else None
        delay = self.rng.expovariate(100.0) if self.rng.random() < 0.97 else self.rng.uniform(0.0, 3.0)
        delay += straggler_delay_s(self.rng, self._stragglers, 1.0)

        def arrive() -> None:
            if member is None or member.connection == connection:
                work()

        self.at(self.now + delay, lambda: to.run(arrive))

    def _elect(self) -> None:
        """Elect a new leader. The old one steps down in time by its own clock, unless it is paused."""
        self._term += 1
        new = self.rng.choice(self.heads)
        new.fleet.lead(self._term)
        new.fleet.know(AgentRecord(member.name, instance=1 + int(member.name)) for member in self.agents)
        lasts_s = self.rng.uniform(5.0, 40.0)
        self.at(self.now + lasts_s, lambda: new.run(new.fleet.rest))
        self.at(self.now + lasts_s + self.rng.uniform(0.0, TERM_S), self._elect)

    def _disturb(self) -> None:
        machine: Machine = self.rng.choice([*self.heads, *self.agents])
        machine.asleep_until = self.now + self.rng.choice((0.3, 1.2, 3.0, 5.0, 9.0))
        self.at(self.now + self.rng.uniform(0.5, 8.0), self._disturb)

    def run(self, until_s: float) -> None:
        while self._events[0][0] < until_s:
            when, _, work = heapq.heappop(self._events)
            self.now = max(self.now, when)
            work()
