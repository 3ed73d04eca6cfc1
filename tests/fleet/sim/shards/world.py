"""Simulated machines for exclusive shards: clock drift, pauses, partitions, and a store with leader election.

The fleet, its leases and documents, the placement logic, and the agents' leases and shard sets are real. The network, the store and the
driving loops are minimal fakes.
"""

import heapq
from collections import deque
from collections.abc import Callable
from random import Random
from typing import Any

from tests.simulators.delays import straggler_delay_s

Work = Callable[[], None]


class World:
    """True time and the event queue."""

    def __init__(self, seed: int, stragglers: float = 0.0) -> None:
        self.random = Random(seed)
        self._stragglers = stragglers
        self.now = 0.0
        self.cut: set[frozenset[str]] = set()
        self._events: list[tuple[float, int, Work]] = []
        self._count = 0

    def at(self, when: float, work: Work) -> None:
        self._count += 1
        heapq.heappush(self._events, (when, self._count, work))

    def run(self, until: float) -> None:
        while self._events and self._events[0][0] <= until:
            self.now, _, work = heapq.heappop(self._events)
            work()
        self.now = until

    def delay(self) -> float:
        """Mostly quick, sometimes a retransmission, seldom several."""
        kind = self.random.random()
        longest_s = 1.5 if kind < 0.01 else 0.2 if kind < 0.05 else 0.01
        return longest_s * self.random.random() + 0.001 + straggler_delay_s(self.random, self._stragglers, 1.0)

    def is_cut(self, one: str, other: str) -> bool:
        return frozenset((one, other)) in self.cut


class Machine:
    """A process with its own clock. Nothing runs while it is paused; afterwards timers and messages run in either order."""

    def __init__(self, world: World, name: str, drift: float) -> None:
        self.world = world
        self.name = name
        self.rate = 1.0 + drift
        self.offset = 1000.0 * world.random.random()
        self.paused = False
        self.pauses = 0
        self._timers: list[Work] = []
        self._words: list[Work] = []

    def clock(self) -> float:
        return self.offset + self.world.now * self.rate

    def after(self, local_s: float, work: Work) -> None:
        self.world.at(self.world.now + local_s / self.rate, lambda: self._run(work, self._timers))

    def hear(self, work: Work) -> None:
        """Deliver a message now."""
        self._run(work, self._words)

    def _run(self, work: Work, queue: list[Work]) -> None:
        if self.paused:
            queue.append(work)
        else:
            work()

    def pause(self, true_s: float) -> None:
        if not self.paused:
            self.paused = True
            self.pauses += 1
            self.world.at(self.world.now + true_s, self._resume)

    def _resume(self) -> None:
        self.paused = False
        waiting = [*self._timers, *self._words] if self.world.random.random() < 0.5 else [*self._words, *self._timers]
        self._timers, self._words = [], []
        for work in waiting:
            work()


class Line:
    """A connection: each way in order, held up while the link is cut, gone for good when one end closes it."""

    def __init__(self, world: World, one: Machine, other: Machine) -> None:
        self.world = world
        self.ends = (one.name, other.name)
        self.closed = False
        self._ways: dict[str, deque[tuple[float, Work]]] = {one.name: deque(), other.name: deque()}

    def send(self, to: Machine, work: Work) -> None:
        way = self._ways[to.name]
        way.append((self.world.now + self.world.delay(), work))
        if len(way) == 1:
            self.world.at(way[0][0], lambda: self._deliver(to, way))

    def _deliver(self, to: Machine, way: deque[tuple[float, Work]]) -> None:
        while way and not self.closed:
            if self.world.is_cut(*self.ends):
                self.world.at(self.world.now + 0.2, lambda: self._deliver(to, way))
                return
            if way[0][0] > self.world.now:
                self.world.at(way[0][0], lambda: self._deliver(to, way))
                return
            to.hear(self._unless_closed(way.popleft()[1]))

    def _unless_closed(self, work: Work) -> Work:
        return lambda: None if self.closed else work()


class Store:
    """A linearizable store with a leader lease. Requests and responses are delayed, and wait out partitions."""

    TTL_S = 4.0

    def __init__(self, world: World) -> None:
        self.world = world
        self.data: dict[str, Any] = {}
        self.term = 0
        self.holder = ""
        self.expires = 0.0

    def ask(self, machine: Machine, question: Callable[[], Any], answer: Callable[[Any], None]) -> None:
        world = self.world

        def arrive() -> None:
            if world.is_cut(machine.name, "store"):
                world.at(world.now + 0.3, arrive)
                return
            found = question()
            world.at(world.now + world.delay(), lambda: back(found))

        def back(found: Any) -> None:
            if world.is_cut(machine.name, "store"):
                world.at(world.now + 0.3, lambda: back(found))
                return
            machine.hear(lambda: answer(found))

        world.at(world.now + world.delay() + (2.0 * world.random.random() if world.random.random() < 0.25 else 0.0), arrive)

    def stand(self, name: str) -> int:
        """The term if the candidate now leads; otherwise 0."""
        if self.holder != name and self.world.now >= self.expires:
            self.term += 1
            self.holder = name
            self.expires = self.world.now + self.TTL_S
            return self.term
        return 0

    def renew(self, name: str, term: int) -> bool:
        if self.holder != name or self.term != term or self.world.now >= self.expires:
            return False
        self.expires = self.world.now + self.TTL_S
        return True

    def commit(self, key: str, value: Any, term: int) -> bool:
        if self.term != term or self.world.now >= self.expires:
            return False
        self.data[key] = value
        return True
