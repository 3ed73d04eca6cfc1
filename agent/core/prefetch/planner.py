"""Decides what to prefetch after each request.

It learns the transition, predicts successors and selects uncached ones whose expected saving exceeds their cost, within the budget.
Past outcomes (`samples`) calibrate the probabilities. A trained ranker, if present, replaces the chain's estimate.
"""

from collections.abc import Callable
from math import exp
from typing import Final, NamedTuple

from agent.core.hot.spacesaving import SpaceSaving
from agent.core.modes.forest import Forest
from agent.core.prefetch.cooccurrence import MARK, WINDOW, Cooccurrence
from agent.core.prefetch.cost_model import Budget, Price, gain_ms
from agent.core.prefetch.markov import Learner, Markov, VisitorHistories
from agent.core.prefetch.samples import Calibration, Features, PredictorComparison, Reservoir

WATCHED_MAX: Final = 4_096
"""Guesses that are watched at a time, and fetched objects that nobody has used yet."""
SHADOW: Final = 8
"""Of the guesses that are not acted on, one in so many is watched."""
BANNED_MAX: Final = 4_096
SMOOTHING: Final = 0.25
"""The weight of what a key's last visit says of its size and cost."""
PACED: Final = 64
PACE_HALF_LIFE_S: Final = 10.0
PACE_MOST: Final = 5.0
"""Visits a second that count, of one visitor…"""
SHARE_MOST: Final = 0.1
"""…or this share of all, where that is more."""
FADE_S: Final = 60.0
"""How often a key is asked for fades by e in this time."""


class PrefetchStats:
    """Counts. used, wasted: of what was fetched, what somebody asked for while it was there, and what nobody did."""

    def __init__(self) -> None:
        self.visits = 0
        self.guesses = 0
        """Keys that were guessed and not held."""
        self.unknown = 0
        """Of them: nothing is known of what they cost."""
        self.unworthy = 0
        """Their price is above what they are expected to save."""
        self.over_budget = 0
        self.fetched = 0
        self.fetched_bytes = 0
        self.failed = 0
        """What came could not be kept."""
        self.used = 0
        self.saved_ms = 0.0
        self.late = 0
        """It was asked for before it had come, or after it had gone."""
        self.wasted = 0
        self.wasted_bytes = 0
        self.dismissed = 0
        """Rankers that did worse than the chain."""


class _Known:
    """Of a key."""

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
    """Whose word that is."""


class Planner:
    """holds(key): it is here and fresh. keep_s: how long what is fetched ahead is expected to be of use. Times are monotonic seconds.

    named: visitors are those that keys are about (`company`), so that what is learnt and known is of kinds of keys. likely_least: what is
    believed to be less likely is not fetched, whatever it would save."""

    def __init__(
        self,
        holds: Callable[[bytes], bool],
        price: Price,
        budget: Budget,
        random_below: Callable[[int], int],
        *,
        keep_s: float = 30.0,
        gap_s: float = 300.0,
        visitors_max: int = 10_000,
        contexts_max: int = 50_000,
        keys_max: int = 50_000,
        samples_max: int = 10_000,
        ranker: Forest | None = None,
        named: bool = False,
        likely_least: float = 0.0,
    ) -> None:
        self.stats = PrefetchStats()
        self.samples = Reservoir(samples_max, random_below)
        self.use(ranker)
        self._believed = Calibration()
        """What the chain says."""
        self.chain: Learner = Cooccurrence(contexts_max) if named else Markov(contexts_max)
        self.trails = VisitorHistories(visitors_max, gap_s, WINDOW) if named else VisitorHistories(visitors_max, gap_s)
        self.budget = budget
        self.price = price
        self.keep_s = keep_s
        self._named = named
        self._likely_least = likely_least
        self._holds = holds
        self._random_below = random_below
        self._keys_max = keys_max
        self._known: dict[bytes, _Known] = {}
        self._watched: dict[bytes, _Watched] = {}
        self._fetched: dict[bytes, tuple[float, int]] = {}
        """Not used yet → until when, and its octets."""
        self._banned: dict[bytes, float] = {}
        self._pace = SpaceSaving(PACED, PACE_HALF_LIFE_S, 0.0)
        """Visits of each visitor, and of all together (the empty name)."""

    def use(self, ranker: Forest | None) -> None:
        """Whose word stands from now on; None: the chain's. A ranker that does worse is dismissed."""
        self.ranker = ranker
        self.contest = PredictorComparison()
        self._ranked = Calibration()

    def expects(self, key: bytes) -> bool:
        """Whether it was fetched ahead and nobody has used it yet."""
        return key in self._fetched

    def visit(self, visitor: bytes, key: bytes, now: float, *, held: bool, size: int, cost_ms: float, learn: bool = True) -> list[bytes]:
        """Somebody asked for a key. held: it was here. size, cost_ms: octets, and what a miss costs; 0 where that is not known. learn: all
        that the visitor asks for is told of. What is to be fetched ahead now, each of which is to be followed by `fetched`."""
        stats = self.stats
        stats.visits += 1
        self._settle(now)
        watched = self._watched.pop(key, None)
        if watched is not None:
            self._came(watched, True)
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
            counts = self._named or self._counts(visitor, now)
            if counts:
                self.chain.learn(trail, kind)
        if held and self._named:
            return []  # where one object about somebody is held the others mostly are, and hits are to stay cheap
        wanted = []
        for rank, guess in enumerate(self.chain.guess((*trail, kind))):
            likely = guess.key.replace(MARK, visitor, 1) if self._named else guess.key
            if likely == key or likely in self._fetched or self._holds(likely):
                continue
            stats.guesses += 1
            known = self._known.get(guess.key)
            if known is None or known.cost_ms <= 0.0:
                stats.unknown += 1
                continue
            features = Features(
                guess.probability,
                guess.order,
                guess.seen,
                rank,
                known.size,
                known.cost_ms,
                now - known.at,
                known.asked * exp((known.at - now) / FADE_S),
                len(trail),
            )
            if self._worth(likely, features, now, visitor, counts):
                wanted.append(likely)
        return wanted

    def _counts(self, visitor: bytes, now: float) -> bool:
        """Whether there is something to learn from this visit: of one that makes far more of them than others, such as a crawler, only from
        some, since what it does would else be taken for what all do."""
        self._pace.add(visitor, now)
        self._pace.add(b"", now)
        rate = self._pace.rate(visitor, now)
        if rate <= PACE_MOST:
            return True
        most = max(PACE_MOST, SHARE_MOST * self._pace.rate(b"", now))
        return self._random_below(1_000) < 1_000.0 * most / rate

    def _worth(self, key: bytes, features: Features, now: float, visitor: bytes, counts: bool) -> bool:
        row = features.row()
        likely = features.probability if self.ranker is None else min(max(self.ranker.predict(row), 0.0), 1.0)
        believed = (self._believed if self.ranker is None else self._ranked).of(likely)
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
        """It came (or did not: size 0). kept: it can be answered with; what cannot is not fetched ahead again for a while."""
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
        if len(self._banned) >= BANNED_MAX:
            del self._banned[next(iter(self._banned))]
        self._banned[key] = now + 20.0 * self.keep_s

    def _note(self, key: bytes, now: float, size: int, cost_ms: float) -> None:
        known = self._known.pop(key, None)
        if known is None:
            if len(self._known) >= self._keys_max:
                del self._known[next(iter(self._known))]
            known = _Known(size, cost_ms, now)
        else:
            known.asked = 1.0 + known.asked * exp((known.at - now) / FADE_S)
            known.at = now
            if size:
                known.size += int((size - known.size) * SMOOTHING) if known.size else size
            if cost_ms > 0.0:
                known.cost_ms += (cost_ms - known.cost_ms) * SMOOTHING if known.cost_ms > 0.0 else cost_ms
        self._known[key] = known

    def _settle(self, now: float) -> None:
        """What was watched, or fetched, for as long as it should, in vain. Oldest first: all have the same time."""
        while self._watched:
            key, watched = next(iter(self._watched.items()))
            if watched.until > now:
                break
            del self._watched[key]
            self._came(watched, False)
        while self._fetched:
            key, (until, size) = next(iter(self._fetched.items()))
            if until > now:
                break
            del self._fetched[key]
            self.stats.wasted += 1
            self.stats.wasted_bytes += size

    def _came(self, watched: _Watched, came: bool) -> None:
        chain = watched.row[0]
        if self.ranker is not None and watched.ranker is self.ranker:
            self.contest.add(self._believed.of(chain), self._ranked.of(watched.probability), came)
            self._ranked.learn(watched.probability, came)
            if self.contest.lost:
                self.use(None)
                self.stats.dismissed += 1
        self._believed.learn(chain, came)
        self.samples.add(watched.row, came)
