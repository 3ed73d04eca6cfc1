"""A near cache over two servers in simulated time, with delayed ordered invalidations, reset or silent connections, and migrating keys.

Every read must be within the guards' staleness horizon.
"""

import heapq
from collections.abc import Callable
from random import Random

from agent.cache.objects.core.guards import Guard, Guards, TrackingToken
from tests.simulators.delays import straggler_delay_s

EVERY = 1.0
TIMEOUT = 1.0
HORIZON = EVERY + TIMEOUT
KEYS = tuple(f"k{number}".encode() for number in range(6))
SERVERS = ("a", "b")


class Connection:
    """A connection to one server, which tracks the keys read on it. A dead connection delivers nothing."""

    def __init__(self, server: str, guard: Guard) -> None:
        self.server = server
        self.guard = guard
        self.tracked: set[bytes] = set()
        self.dead = False
        self.last_request = 0.0
        self.last_answer = 0.0


class World:
    """One agent's near cache. `stale` collects violations as text."""

    def __init__(self, seed: int, make: Callable[[float], Guards] = Guards, stragglers: float = 0.0) -> None:
        self.random = Random(seed)
        self._stragglers = stragglers
        self.guards = make(HORIZON)
        self.now = 0.0
        self.stale: list[str] = []
        self.hits = 0
        self.kept = 0
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._number = 0
        self._owner = {key: self.random.choice(SERVERS) for key in KEYS}
        self._map = dict(self._owner)
        """Key owners as the agent knows them."""
        self._values = dict.fromkeys(KEYS, 0)
        self._writes: dict[bytes, list[tuple[float, int]]] = {key: [(0.0, 0)] for key in KEYS}
        self._cache: dict[bytes, tuple[int, TrackingToken]] = {}
        self._wires: dict[str, Connection] = {}
        for server in SERVERS:
            self._connect(server)

    def run(self, until: float) -> None:
        """Run the simulation."""
        self._at(0.1, self._something)
        while self._events and self._events[0][0] < until:
            self.now, _, event = heapq.heappop(self._events)
            event()

    def _at(self, delay: float, event: Callable[[], None]) -> None:
        self._number += 1
        heapq.heappush(self._events, (self.now + delay, self._number, event))

    def _delay(self) -> float:
        return self.random.choice((0.001, 0.01, 0.05, 0.3)) + straggler_delay_s(self.random, self._stragglers, TIMEOUT / 2)

    def _something(self) -> None:
        self._at(self.random.choice((0.001, 0.02, 0.1)), self._something)
        key = self.random.choice(KEYS)
        rng = self.random.random()
        if rng < 0.7:
            self._read(key)
        elif rng < 0.95:
            self._write(key)
        elif rng < 0.98:
            self._cut(self.random.choice(SERVERS))
        elif rng < 0.985:
            self._flush(self.random.choice(SERVERS))
        else:
            self._move(key)

    # -- the application

    def _read(self, key: bytes) -> None:
        held = self._cache.get(key)
        if held is not None and self.guards.trusts(held[1], self.now):
            self.hits += 1
            self._judge(key, held[0], self.now)
            return
        wire = self._wires.get(self._map[key])
        mark = self.guards.begin(key)
        asked_at = self.now

        def answered(value: int) -> None:
            self._judge(key, value, asked_at)
            # The reader resumes after everything that arrived with the reply has been processed.
            self._at(self.random.choice((0.0, 0.001)), lambda: keep(value))

        def keep(value: int) -> None:
            seal = self.guards.end(mark)
            if seal is not None:
                self.kept += 1
                self._cache[key] = (value, seal)

        def failed() -> None:
            self.guards.invalidate_reads(key)
            assert self.guards.end(mark) is None or type(self.guards) is not Guards

        if wire is None:
            failed()
        else:
            self._ask(wire, key, answered, failed, 2)

    def _ask(self, wire: Connection, key: bytes, answered: Callable[[int], None], failed: Callable[[], object], hops: int) -> None:
        def arrive() -> None:
            if self._owner[key] == wire.server:
                wire.tracked.add(key)
                value = self._values[key]
                self._deliver(wire, lambda: answered(value), failed)
            else:
                self._deliver(wire, redirect, failed)

        def redirect() -> None:
            other = self._wires.get(SERVERS[1 - SERVERS.index(wire.server)])
            if other is None or hops == 0:
                failed()
            else:
                self._ask(other, key, answered, failed, hops - 1)

        self.guards.begin_read(key, wire.guard)
        self._request(wire, arrive, failed)

    def _judge(self, key: bytes, value: int, at: float) -> None:
        newest = max(written for acknowledged, written in self._writes[key] if acknowledged <= at - HORIZON or written == 0)
        if value < newest:
            self.stale.append(f"{at:.3f}: {key!r} read as {value}, {newest} was there before {at - HORIZON:.3f}")

    def _write(self, key: bytes) -> None:
        self._values[key] += 1
        self._writes[key].append((self.now, self._values[key]))
        self._tell(key)

    # -- the servers

    def _tell(self, key: bytes) -> None:
        """Notify the key's readers, once, that it changed or left its owner."""
        wire = self._wires.get(self._owner[key])
        if wire is not None and key in wire.tracked:
            wire.tracked.discard(key)

            def told() -> None:
                self.guards.change([key])
                self._cache.pop(key, None)

            self._deliver(wire, told)

    def _flush(self, server: str) -> None:
        wire = self._wires.get(server)
        for key in [key for key in KEYS if self._owner[key] == server]:
            self._values[key] += 1  # later values must differ
            self._writes[key].append((self.now, self._values[key]))
        if wire is not None:
            wire.tracked.clear()
            self._deliver(wire, lambda: self.guards.flush(wire.guard))

    def _request(self, wire: Connection, event: Callable[[], None], failed: Callable[[], object] = lambda: None) -> None:
        wire.last_request = max(wire.last_request, self.now + self._delay())
        self._at(wire.last_request - self.now, lambda: failed() if wire.dead else event())

    def _deliver(self, wire: Connection, event: Callable[[], None], failed: Callable[[], object] = lambda: None) -> None:
        """In order; not at all once the connection is dead."""
        wire.last_answer = max(wire.last_answer, self.now + self._delay())
        self._at(wire.last_answer - self.now, lambda: failed() if wire.dead else event())

    def _cut(self, server: str) -> None:
        wire = self._wires.get(server)
        if wire is not None:
            wire.dead = True
            if self.random.random() < 0.3:  # the agent receives a reset
                self._at(self._delay(), lambda: self._lost(wire))

    def _move(self, key: bytes) -> None:
        """The key goes to the other server (its old owner deletes it); the agent's map is right again only later."""
        self._tell(key)
        self._owner[key] = SERVERS[1 - SERVERS.index(self._owner[key])]
        self._at(self._delay(), lambda: self._map.update(self._owner))

    # -- the agent's connections

    def _connect(self, server: str) -> None:
        wire = self._wires[server] = Connection(server, self._guard(server))
        self._beat(wire)

    def _guard(self, server: str) -> Guard:
        return Guard(server)

    def _beat(self, wire: Connection) -> None:
        if self._wires.get(wire.server) is not wire:
            return
        sent_at = self.now
        self._request(wire, lambda: self._deliver(wire, lambda: self.guards.confirm(wire.guard, sent_at)))
        self._at(EVERY, lambda: self._beat(wire))
        # The bound must hold even when a busy agent's timers fire late.
        patience = TIMEOUT if self.random.random() < 0.7 else 6 * TIMEOUT
        self._at(patience, lambda: self._lost(wire) if wire.guard.sent_at < sent_at else None)

    def _lost(self, wire: Connection) -> None:
        if self._wires.get(wire.server) is wire:
            wire.dead = True
            del self._wires[wire.server]
            self.guards.lose(wire.guard)
            self._at(self._delay(), lambda: self._connect(wire.server))
