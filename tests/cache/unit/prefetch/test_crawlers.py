"""A very active visitor neither uses up the prefetch budget nor dominates the predictions."""

import heapq
from collections.abc import Callable
from itertools import count
from random import Random

from agent.cache.prefetch.cost_model import Budget, Price
from agent.cache.prefetch.planner import Planner

FRESH_S = 2.0
MISS_S = 0.1


class Site:
    """Pages with one successor each, visitors who follow them, and a crawler that requests random pages 150 times a second."""

    def __init__(self) -> None:
        self.random = Random(1)
        self.now = 1_000.0
        self.fresh: dict[bytes, float] = {}
        self.planner = Planner(self.holds, Price(40.0, 40.0), Budget(20.0, 4e6, 8), self.random.randrange)
        self.crawls = False
        self.held: list[bool] = []
        self._events: list[tuple[float, int, Callable[[], None]]] = []
        self._numbers = count()
        self._later(0.0, self._person)
        self._later(0.0, self._crawler)

    def holds(self, key: bytes) -> bool:
        return self.fresh.get(key, 0.0) > self.now

    def run(self, seconds: float) -> float:
        """The hit ratio of visitors' second pages."""
        end = self.now + seconds
        self.held.clear()
        while self._events[0][0] < end:
            self.now, _, what = heapq.heappop(self._events)
            what()
        self.now = end
        return sum(self.held) / len(self.held)

    def _later(self, after_s: float, what: Callable[[], None]) -> None:
        heapq.heappush(self._events, (self.now + after_s, next(self._numbers), what))

    def _ask(self, who: bytes, key: bytes) -> bool:
        held = self.holds(key)
        if not held:
            self._later(MISS_S, lambda: self._came(key))
        for each in self.planner.visit(who, key, self.now, held=held, size=800, cost_ms=MISS_S * 1000.0):
            self._later(MISS_S, lambda each=each: self._came(each, ahead=True))  # type: ignore[misc]
        return held

    def _came(self, key: bytes, *, ahead: bool = False) -> None:
        self.fresh[key] = self.now + FRESH_S
        if ahead:
            self.planner.fetched(key, self.now, 800, True)

    def _person(self) -> None:
        who, page = b"person %d" % next(self._numbers), b"/%d" % self.random.randrange(40)
        self._ask(who, page)
        self._later(0.4, lambda: self.held.append(self._ask(who, page + b"/next")))
        self._later(self.random.expovariate(15.0), self._person)

    def _crawler(self) -> None:
        if self.crawls:
            self._ask(b"crawler", b"/%d" % self.random.randrange(40))
            self._ask(b"crawler", b"/else/%d" % self.random.randrange(60))
        self._later(1.0 / 75.0, self._crawler)


def test_crawler_does_not_starve_other_visitors() -> None:
    site = Site()
    site.run(30.0)
    alone = site.run(30.0)
    site.crawls = True
    site.run(30.0)
    assert site.run(120.0) > 0.85 * alone > 0.7
