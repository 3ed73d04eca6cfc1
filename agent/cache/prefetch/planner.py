"""Decides what to prefetch after each request.

It learns the transition, predicts successors and selects uncached ones whose expected saving exceeds their cost, within the budget.
Past outcomes (`samples`) calibrate the probabilities. A trained ranker, if present, replaces the chain's estimate.
"""

from collections import OrderedDict
from collections.abc import Callable
from math import exp
from typing import Final, NamedTuple

from agent.cache.prefetch.cooccurrence import MARK, WINDOW, Cooccurrence
from agent.cache.prefetch.cost_model import Budget, Price, gain_ms
from agent.cache.prefetch.markov import EVICTED_PART, Learner, Markov, VisitorHistories, evict_oldest
from agent.cache.prefetch.samples import Calibration, Features, PredictorComparison, Reservoir
from agent.cache.prefetch.status import PrefetchCounts
from agent.core.models.forest import Forest
from agent.core.spacesaving import SpaceSaving
from agent.core.table_budget import TABLES_BYTES_MAX

WATCHED_MAX: Final = 4_096
"""Maximum tracked predictions, and maximum prefetched objects awaiting use."""
SHADOW: Final = 8
"""One in this many predictions that are not prefetched is still tracked."""
KEY_BYTES: Final = 500
"""With the caller's request for that key. This and the next sizes leave out the keys' own bytes."""
CONTEXT_BYTES: Final = 550
VISITOR_BYTES: Final = 350
SAMPLE_BYTES: Final = 400
SMOOTHING: Final = 0.25
"""Weight of the latest visit in a key's average size and cost."""
PACED: Final = 64
PACE_HALF_LIFE_S: Final = 10.0
PACE_MOST: Final = 5.0
"""Maximum visits per second that one visitor contributes to training."""
SHARE_MOST: Final = 0.1
"""Alternatively, this fraction of all visits, if that is greater."""
FADE_S: Final = 60.0
"""Time constant for the decay of a key's request count."""


class PrefetchStats:
    """Prefetch counters. A prefetched object is `used` if it is requested while cached, and `wasted` if it is never requested."""

    def __init__(self) -> None:
        self.visits = 0
        self.predictions = 0
        """Predicted keys that were not cached."""
        self.unknown = 0
        """Predictions skipped because their cost is unknown."""
        self.unworthy = 0
        """Predictions skipped because their price exceeds the expected saving."""
        self.over_budget = 0
        self.fetched = 0
        self.fetched_bytes = 0
        self.failed = 0
        """Prefetches whose result could not be cached."""
        self.used = 0
        self.saved_ms = 0.0
        self.late = 0
        """Prefetched keys requested before they arrived or after they were evicted."""
        self.wasted = 0
        self.wasted_bytes = 0
        self.dismissed = 0
        """Rankers that did worse than the chain."""

    def counts(self) -> PrefetchCounts:
        return {
            "visits": self.visits,
            "predictions": self.predictions,
            "unknown": self.unknown,
            "unworthy": self.unworthy,
            "over_budget": self.over_budget,
            "fetched": self.fetched,
            "fetched_bytes": self.fetched_bytes,
            "failed": self.failed,
            "used": self.used,
            "saved_ms": self.saved_ms,
            "late": self.late,
            "wasted": self.wasted,
            "wasted_bytes": self.wasted_bytes,
            "dismissed": self.dismissed,
        }


class _KeyStats:
    """A key's observed size, cost and popularity."""

    __slots__ = ("asked", "at", "cost_ms", "size")

    def __init__(self, size: int, cost_ms: float, now: float) -> None:
        self.size = size
        self.cost_ms = cost_ms
        self.at = now
        self.asked = 1.0


class _Watched(NamedTuple):
    until: float
    probability: float
    row: tuple[float, ...]
    ranker: Forest | None
    """The ranker that scored this prediction."""


class Planner:
    """Selects keys to prefetch. Times are monotonic seconds.

    `holds(key)` returns whether a key is cached and fresh. `keep_s` is how long a prefetched object stays useful. With `named`, visitors
    are the subjects of keys, and learning applies to key kinds (`cooccurrence`). Predictions below `likely_least` are never fetched.
    """

    def __init__(
        self,
        holds: Callable[[bytes], bool],
        price: Price,
        budget: Budget,
        random_below: Callable[[int], int],
        *,
        keep_s: float = 30.0,
        gap_s: float = 300.0,
        samples_max: int = 10_000,
        ranker: Forest | None = None,
        named: bool = False,
        likely_least: float = 0.0,
    ) -> None:
        self.stats = PrefetchStats()
        self.samples = Reservoir(samples_max, random_below)
        self.use(ranker)
        self._chain_calibration = Calibration()
        """Calibrates the chain's probabilities."""
        self.chain: Learner = Cooccurrence() if named else Markov()
        self.trails = VisitorHistories(gap_s, WINDOW) if named else VisitorHistories(gap_s)
        self.budget = budget
        self.price = price
        self.keep_s = keep_s
        self._named = named
        self._likely_least = likely_least
        self._holds = holds
        self._random_below = random_below
        self._bytes_max = TABLES_BYTES_MAX
        self._key_bytes = 0
        """The total length of the known keys."""
        self._known: OrderedDict[bytes, _KeyStats] = OrderedDict()
        self._watched: OrderedDict[bytes, _Watched] = OrderedDict()
        self._fetched: OrderedDict[bytes, tuple[float, int]] = OrderedDict()
        """The expiry and size of each prefetched key that has not been used yet."""
        self._banned: OrderedDict[bytes, float] = OrderedDict()
        self._pace = SpaceSaving(PACED, PACE_HALF_LIFE_S, 0.0)
        """Visit rates per visitor, with the total under the empty name."""

    def use(self, ranker: Forest | None) -> None:
        """Switch to a ranker, or to the chain if None. A ranker that performs worse than the chain is dismissed."""
        self.ranker = ranker
        self.comparison = PredictorComparison()
        self._ranker_calibration = Calibration()

    @property
    def key_count(self) -> int:
        """How many of the most recently visited keys it knows."""
        return len(self._known)

    @property
    def used_bytes(self) -> int:
        """An estimate, in which each entry holds copies of keys of the mean length."""
        mean_length = self._key_bytes // max(len(self._known), 1)
        keys = (len(self._known) + len(self._banned)) * (KEY_BYTES + 2 * mean_length)
        contexts = len(self.chain) * (CONTEXT_BYTES + mean_length)
        visitors = len(self.trails) * (VISITOR_BYTES + self.trails.keys * mean_length) + self.trails.name_bytes
        samples = (len(self.samples.rows) + len(self._watched)) * SAMPLE_BYTES
        return keys + contexts + visitors + samples

    def resize(self, bytes_max: int) -> None:
        """Drop the oldest part of every table until they fit, so that they all reach about equally far back."""
        self._bytes_max = bytes_max
        while self._known and self.used_bytes > bytes_max:
            self._key_bytes -= sum(map(len, evict_oldest(self._known)))
            evict_oldest(self._banned)
            evict_oldest(self._watched)
            self.chain.evict()
            self.trails.evict()
            del self.samples.rows[: len(self.samples.rows) // EVICTED_PART]

    def expects(self, key: bytes) -> bool:
        """Return whether the key was prefetched and has not been used yet."""
        return key in self._fetched

    def visit(self, visitor: bytes, key: bytes, now: float, *, held: bool, size: int, cost_ms: float, learn: bool = True) -> list[bytes]:
        """Record a request and return the keys to prefetch. Call `fetched` for each of them.

        `held` means a cache hit. `size` (bytes) and `cost_ms` (miss cost) are 0 if unknown. Set `learn` only if all of this visitor's
        requests are reported.
        """
        stats = self.stats
        stats.visits += 1
        self._expire(now)
        self.resize(self._bytes_max)
        watched = self._watched.pop(key, None)
        if watched is not None:
            self._record_outcome(watched, requested=True)
        fetched = self._fetched.pop(key, None)
        kind = key.replace(visitor, MARK, 1) if self._named else key
        if fetched is not None:
            if held:
                stats.used += 1
                stats.saved_ms += self._known[kind].cost_ms if kind in self._known else cost_ms
            else:
                stats.late += 1
        self._note(kind, now, size, cost_ms)
        trail: tuple[bytes, ...] = ()
        counts = True
        if learn:
            before = self.trails.step(visitor, kind, now)
            if before is None:
                return []
            trail = before
            counts = self._named or self._sample_visit(visitor, now)
            if counts:
                self.chain.learn(trail, kind)
        if held and self._named:
            return []  # keep hits cheap: if one of a subject's objects is cached, the others usually are
        wanted = []
        for rank, prediction in enumerate(self.chain.guess((*trail, kind))):
            likely = prediction.key.replace(MARK, visitor, 1) if self._named else prediction.key
            if likely == key or likely in self._fetched or self._holds(likely):
                continue
            stats.predictions += 1
            known = self._known.get(prediction.key)
            if known is None or known.cost_ms <= 0.0:
                stats.unknown += 1
                continue
            features = Features(
                prediction.probability,
                prediction.order,
                prediction.seen,
                rank,
                known.size,
                known.cost_ms,
                now - known.at,
                known.asked * exp((known.at - now) / FADE_S),
                len(trail),
            )
            if self._try_reserve_fetch(likely, features, now, visitor, counts):
                wanted.append(likely)
        return wanted

    def _sample_visit(self, visitor: bytes, now: float) -> bool:
        """Return whether to learn from this visit. Very active visitors such as crawlers are sampled, so that they do not dominate."""
        self._pace.add(visitor, now)
        self._pace.add(b"", now)
        rate = self._pace.rate(visitor, now)
        if rate <= PACE_MOST:
            return True
        max_rate = max(PACE_MOST, SHARE_MOST * self._pace.rate(b"", now))
        return self._random_below(1_000) < 1_000.0 * max_rate / rate

    def _try_reserve_fetch(self, key: bytes, features: Features, now: float, visitor: bytes, counts: bool) -> bool:
        row = features.row()
        likely = features.probability if self.ranker is None else min(max(self.ranker.predict(row), 0.0), 1.0)
        believed = (self._chain_calibration if self.ranker is None else self._ranker_calibration).of(likely)
        gain = gain_ms(believed, features.cost_ms, features.size, self.price)
        banned = self._banned.get(key, 0.0) > now
        pays = gain > 0.0 and believed >= self._likely_least and not banned
        act = pays and self.budget.take(features.size, now, visitor)
        if not pays:
            self.stats.unworthy += 1
        elif not act:
            self.stats.over_budget += 1
        if counts and (act or self._random_below(SHADOW) == 0) and key not in self._watched and len(self._watched) < WATCHED_MAX:
            self._watched[key] = _Watched(now + self.keep_s, likely, row, self.ranker)
        if act:
            self._fetched[key] = (now + self.keep_s, features.size)
        return act

    def fetched(self, key: bytes, now: float, size: int, kept: bool) -> None:
        """Record a finished prefetch; `size` is 0 on failure. A key that could not be `kept` is not prefetched again for a while."""
        expected = self._fetched.get(key)
        self.budget.end(expected[1] if expected is not None else size, size)
        self.stats.fetched += 1
        self.stats.fetched_bytes += size
        if kept:
            if expected is not None:
                self._fetched[key] = (now + self.keep_s, size)
            return
        self.stats.failed += 1
        self._fetched.pop(key, None)
        self._banned[key] = now + 20.0 * self.keep_s

    def _note(self, key: bytes, now: float, size: int, cost_ms: float) -> None:
        known = self._known.pop(key, None)
        if known is None:
            self._key_bytes += len(key)
            known = _KeyStats(size, cost_ms, now)
        else:
            known.asked = 1.0 + known.asked * exp((known.at - now) / FADE_S)
            known.at = now
            if size:
                known.size += int((size - known.size) * SMOOTHING) if known.size else size
            if cost_ms > 0.0:
                known.cost_ms += (cost_ms - known.cost_ms) * SMOOTHING if known.cost_ms > 0.0 else cost_ms
        self._known[key] = known

    def _expire(self, now: float) -> None:
        """Expire unused predictions and prefetches. All have the same lifetime, so insertion order is expiry order."""
        while self._watched:
            key, watched = next(iter(self._watched.items()))
            if watched.until > now:
                break
            del self._watched[key]
            self._record_outcome(watched, requested=False)
        while self._fetched:
            key, (until, size) = next(iter(self._fetched.items()))
            if until > now:
                break
            del self._fetched[key]
            self.stats.wasted += 1
            self.stats.wasted_bytes += size

    def _record_outcome(self, watched: _Watched, *, requested: bool) -> None:
        chain = watched.row[0]
        if self.ranker is not None and watched.ranker is self.ranker:
            self.comparison.add(self._chain_calibration.of(chain), self._ranker_calibration.of(watched.probability), requested)
            self._ranker_calibration.learn(watched.probability, requested)
            if self.comparison.lost:
                self.use(None)
                self.stats.dismissed += 1
        self._chain_calibration.learn(chain, requested)
        self.samples.add(watched.row, requested)
