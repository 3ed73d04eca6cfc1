"""Simulates visitors following links through a cache, to measure the benefit and cost of prefetching."""

from heapq import heappop, heappush
from itertools import accumulate
from random import Random
from typing import Final

from msgspec import Struct

from agent.cache.eviction import Node, make_policy
from agent.cache.eviction.base import IDENT_MASK
from agent.cache.prefetch.cost_model import Budget, Price
from agent.cache.prefetch.planner import Planner, PrefetchStats
from agent.cache.prefetch.samples import Reservoir
from agent.core.models.forest import Forest

LINKS_MAX: Final = 12
SPREAD: Final = 0x9E3779B97F4A7C15
"""Multiplier that hashes sequential numbers identically in every process."""
STAY: Final = 0.8
"""Probability that a visitor continues after a page."""
FOLLOW: Final = 0.75
"""Probability that a continuing visitor follows a link instead of jumping to a popular page."""


class Site(Struct, frozen=True, kw_only=True):
    """A simulated site.

    `zipf` is the popularity exponent of entry pages, and `skew` that of a page's links (0 is uniform). `visits_s` is page views per second,
    `cache_share` the cache size as a fraction of the pages, and `ttl_s` the freshness lifetime. `miss_ms` and `size` (bytes) are medians.
    `at_once` is the number of concurrent visitors.
    """

    pages: int = 5_000
    zipf: float = 0.8
    skew: float = 1.5
    visits_s: float = 50.0
    cache_share: float = 0.5
    ttl_s: float = 60.0
    miss_ms: float = 80.0
    size: int = 12_000
    at_once: int = 400


class Result(Struct, frozen=True, kw_only=True):
    """Totals of a run. `waited_ms` sums all visitors' waits, and `demand_bytes` is what the misses transferred."""

    visits: int
    misses: int
    waited_ms: float
    demand_bytes: int
    stats: PrefetchStats
    samples: Reservoir


class World:
    """The pages, their links and their costs, determined by the seed alone."""

    def __init__(self, site: Site, seed: int) -> None:
        random = Random(seed)
        self.site = site
        weights = [1.0 / (rank + 1) ** site.zipf for rank in range(site.pages)]
        self.entrances = list(accumulate(weights))
        order = list(range(site.pages))
        random.shuffle(order)
        self.pages = order
        self.links: list[list[int]] = []
        self.odds: list[list[float]] = []
        for _ in range(site.pages):
            count = random.randint(1, LINKS_MAX)
            self.links.append(random.choices(order, cum_weights=self.entrances, k=count))
            self.odds.append(list(accumulate(1.0 / (place + 1) ** site.skew for place in range(count))))
        self.miss_ms = [site.miss_ms * random.lognormvariate(0.0, 0.8) for _ in range(site.pages)]
        self.sizes = [int(site.size * random.lognormvariate(0.0, 1.0)) for _ in range(site.pages)]

    def entrance(self, random: Random) -> int:
        return random.choices(self.pages, cum_weights=self.entrances)[0]

    def after(self, page: int, random: Random) -> int | None:
        """Return the visitor's next page, or None if the visitor leaves."""
        if random.random() > STAY:
            return None
        if random.random() > FOLLOW:
            return self.entrance(random)
        return random.choices(self.links[page], cum_weights=self.odds[page])[0]


class Browsing:
    """One run of visitors against the cache, with prefetching if a price is given."""

    def __init__(self, world: World, seed: int, price: Price | None, budget: Budget, ranker: Forest | None) -> None:
        self.world = world
        self.random = Random(seed)
        site = world.site
        self.policy = make_policy("s3fifo", max(int(site.pages * site.cache_share), 1))
        self.cache: dict[int, tuple[Node, float]] = {}
        """Page → (policy node, expiry time)."""
        self._page_of: dict[int, int] = {}
        """Identity in the policy → page."""
        self.now = 0.0
        self.counts = [0, 0, 0]
        """Visits, misses and missed bytes."""
        self.waited_ms = 0.0
        free = price if price is not None else Price(float("inf"), 0.0)
        self.planner = Planner(self._holds, free, budget, self.random.randrange, keep_s=site.ttl_s / 2, ranker=ranker)
        self._coming: list[tuple[float, int]] = []

    def run(self, visits: int) -> Result:
        """Simulate the given number of visits."""
        site, random = self.world.site, self.random
        queue: list[tuple[float, int, int]] = []
        pause_s = site.at_once / site.visits_s
        for visitor in range(site.at_once):
            heappush(queue, (random.uniform(0.0, pause_s), visitor, self.world.entrance(random)))
        fresh = site.at_once
        while self.counts[0] < visits:
            at, visitor, page = heappop(queue)
            while self._coming and self._coming[0][0] <= at:
                self._arrive(*heappop(self._coming))
            self.now = at
            self._visit(visitor, page)
            follows = self.world.after(page, random)
            if follows is None:
                visitor, fresh, follows = fresh, fresh + 1, self.world.entrance(random)
            heappush(queue, (at + random.expovariate(1.0 / pause_s), visitor, follows))
        made, missed, data = self.counts
        return Result(
            visits=made,
            misses=missed,
            waited_ms=self.waited_ms,
            demand_bytes=data,
            stats=self.planner.stats,
            samples=self.planner.samples,
        )

    def _visit(self, visitor: int, page: int) -> None:
        world = self.world
        self.counts[0] += 1
        held = self._fresh(page)
        if held is not None:
            self.policy.hit(held)
        else:
            self.counts[1] += 1
            self.counts[2] += world.sizes[page]
            self.waited_ms += world.miss_ms[page]
            self._store(page)
        wanted = self.planner.visit(
            b"%d" % visitor, b"%d" % page, self.now, held=held is not None, size=world.sizes[page], cost_ms=world.miss_ms[page]
        )
        for key in wanted:
            heappush(self._coming, (self.now + world.miss_ms[int(key)] / 1000.0, int(key)))

    def _arrive(self, at: float, page: int) -> None:
        self.now = at
        self.planner.fetched(b"%d" % page, at, self.world.sizes[page], kept=True)
        if self._fresh(page) is None:
            self._store(page)

    def _holds(self, key: bytes) -> bool:
        return self._fresh(int(key)) is not None

    def _fresh(self, page: int) -> Node | None:
        held = self.cache.get(page)
        return held[0] if held is not None and held[1] > self.now else None

    def _store(self, page: int) -> None:
        old = self.cache.pop(page, None)
        if old is not None:
            self.policy.remove(old[0])
        node = Node(page * SPREAD & IDENT_MASK, 1)
        self._page_of[node.ident] = page
        self.cache[page] = (node, self.now + self.world.site.ttl_s)
        for gone in self.policy.insert(node):
            self.cache.pop(self._page_of[gone.ident], None)
