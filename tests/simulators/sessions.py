"""Simulates user sessions over tiered object storage, to measure the benefit and cost of prefetching.

A user visits several pages, each of which reads objects sequentially, mostly about that user. Agent memory holds recent objects, the
regional tier some of the rest, and the remote tier everything.
"""

from collections.abc import Iterator
from heapq import heappop, heappush
from itertools import accumulate
from random import Random
from typing import Final

from msgspec import Struct

from agent.cache.eviction import Node, make_policy
from agent.cache.eviction.base import IDENT_MASK
from agent.cache.prefetch.cost_model import Budget, Price
from agent.cache.prefetch.planner import Planner, PrefetchStats

KINDS: Final = 16
PAGES: Final = 6
STAY: Final = 0.75
"""Probability that a user continues to another page."""
THINK_S: Final = 5.0
BETWEEN_S: Final = 0.0005
"""Application time between two reads of a page."""


class Users(Struct, frozen=True, kw_only=True):
    """The simulated users.

    `zipf` is the exponent of their visit frequency, and `certain` the probability that a page reads each of its objects. `far` is the
    fraction of objects missing from the regional tier; `near_ms` and `far_ms` are the tiers' latencies. `size` is the median in bytes,
    `room` the agent's capacity in objects, and `at_once` the number of concurrent users.
    """

    users: int = 20_000
    zipf: float = 0.8
    certain: float = 0.9
    far: float = 0.1
    near_ms: float = 0.9
    far_ms: float = 60.0
    size: int = 2_000
    room: int = 10_000
    at_once: int = 200


class Result(Struct, frozen=True, kw_only=True):
    """`misses` counts reads not served from memory, `waited_ms` is their total wait, and `late` those with a prefetch in flight."""

    reads: int
    misses: int
    late: int
    waited_ms: float
    demand_bytes: int
    stats: PrefetchStats


class Sessions:
    """One run. A `price` of None disables prefetching."""

    def __init__(self, world: Users, seed: int, price: Price | None, budget: Budget, likely_least: float) -> None:
        self.world = world
        layout = Random(0)
        self.pages = [layout.sample(range(KINDS), layout.randint(2, 7)) for _ in range(PAGES)]
        self.random = Random(seed)
        self.weights = list(accumulate(1.0 / (rank + 1) ** world.zipf for rank in range(world.users)))
        self.policy = make_policy("s3fifo", world.room)
        self.held: dict[bytes, Node] = {}
        self._keys: dict[int, bytes] = {}
        self._drawn: dict[bytes, tuple[float, int]] = {}
        self.planner = Planner(
            self.held.__contains__,
            price or Price(float("inf"), 0.0),
            budget,
            self.random.randrange,
            keep_s=30.0,
            gap_s=60.0,
            named=True,
            likely_least=likely_least,
        )
        self.coming: dict[bytes, float] = {}
        """In-flight prefetches and their arrival times."""
        self.reads = self.misses = self.late = self.demand_bytes = 0
        self.waited_ms = 0.0

    def run(self, reads: int) -> Result:
        """Simulate at least this many reads."""
        queue: list[tuple[float, int, bytes, Iterator[bytes]]] = []
        comers = 0
        for comers in range(self.world.at_once):
            heappush(queue, (self.random.uniform(0.0, THINK_S), comers, *self._page(self._user())))
        while self.reads < reads:
            now, number, user, page = heappop(queue)
            key = next(page, None)
            if key is not None:
                now += self._read(user, key, now) / 1000.0 + BETWEEN_S
            else:
                if self.random.random() > STAY:
                    comers += 1
                    number, user = comers, self._user()
                user, page = self._page(user)
                now += self.random.expovariate(1.0 / THINK_S)
            heappush(queue, (now, number, user, page))
        return Result(
            reads=self.reads,
            misses=self.misses,
            late=self.late,
            waited_ms=self.waited_ms,
            demand_bytes=self.demand_bytes,
            stats=self.planner.stats,
        )

    def _user(self) -> bytes:
        return b"u%d" % self.random.choices(range(self.world.users), cum_weights=self.weights)[0]

    def _page(self, user: bytes) -> tuple[bytes, Iterator[bytes]]:
        kinds = self.random.choice(self.pages)
        return user, iter([b"kind-%c:%b" % (97 + kind, user) for kind in kinds if self.random.random() < self.world.certain])

    def _of(self, key: bytes) -> tuple[float, int]:
        """Return an object's fixed read latency in milliseconds and its size in bytes."""
        found = self._drawn.get(key)
        if found is None:
            drawn = Random(key)
            takes_ms = self.world.far_ms if drawn.random() < self.world.far else self.world.near_ms
            found = self._drawn[key] = (takes_ms, int(self.world.size * drawn.lognormvariate(0.0, 0.8)))
        return found

    def _read(self, user: bytes, key: bytes, now: float) -> float:
        """Read an object and return the latency in milliseconds."""
        self._arrive(now)
        self.reads += 1
        takes_ms, size = self._of(key)
        node = self.held.get(key)
        waits_ms = 0.0
        if node is not None:
            self.policy.hit(node)
        else:
            self.misses += 1
            due = self.coming.get(key)
            if due is not None:
                self.late += 1
                waits_ms = min((due - now) * 1000.0, takes_ms)
            else:
                waits_ms = takes_ms
                self.demand_bytes += size
                self._keep(key)
            self.waited_ms += waits_ms
        done = now + waits_ms / 1000.0
        for each in self.planner.visit(user, key, done, held=node is not None, size=size, cost_ms=takes_ms if node is None else 0.0):
            self.coming[each] = done + self._of(each)[0] / 1000.0
        return waits_ms

    def _arrive(self, now: float) -> None:
        for key in [key for key, due in self.coming.items() if due <= now]:
            self.planner.fetched(key, self.coming.pop(key), self._of(key)[1], kept=True)
            if key not in self.held:
                self._keep(key)

    def _keep(self, key: bytes) -> None:
        node = Node(hash(key) & IDENT_MASK, 1)
        self.held[key] = node
        self._keys[node.ident] = key
        for gone in self.policy.insert(node):
            self.held.pop(self._keys.pop(gone.ident), None)
