"""Predicts a visitor's next key with Markov chains of order 1 to `ORDERS`, learned from all visitors.

The longest sufficiently frequent context takes priority, and shorter ones fill in (prediction by partial matching: Cleary and Witten,
IEEE Transactions on Communications 32(4), 1984; Palpanas and Mendelzon, WCW 1999). Space-Saving keeps each
context's top successors, and the planner evicts the contexts that have been unused longest.
"""

from collections import OrderedDict
from math import ceil
from typing import Any, Final, NamedTuple, Protocol

ORDERS: Final = 2
SUCCESSORS: Final = 8
"""Maximum successors tracked per context."""
SEEN_MIN: Final = 3
"""Minimum occurrences before a context is used for predictions."""
HALVE_AT: Final = 512
"""A context's counts are halved when their total reaches this, so that old patterns fade."""
EVICTED_PART: Final = 16
"""One eviction drops one in this many of a table's entries."""


def evict_oldest(table: OrderedDict[Any, Any]) -> list[Any]:
    """Shrink a table that is in LRU order, and return the dropped keys."""
    return [table.popitem(last=False)[0] for _ in range(ceil(len(table) / EVICTED_PART))]


class Prediction(NamedTuple):
    """A predicted next key. `order` is the length of the longest context that predicts it, and `seen` that context's decayed count."""

    key: bytes
    probability: float
    order: int
    seen: int


class _Context:
    __slots__ = ("counts", "total")

    def __init__(self) -> None:
        self.counts: dict[bytes, int] = {}
        self.total = 0

    def add(self, key: bytes) -> None:
        counts = self.counts
        self.total += 1
        known = counts.get(key)
        if known is not None:
            counts[key] = known + 1
        elif len(counts) < SUCCESSORS:
            counts[key] = 1
        else:
            least = min(counts, key=counts.__getitem__)
            counts[key] = counts.pop(least) + 1
        if self.total >= HALVE_AT:
            self.total //= 2
            self.counts = {each: count // 2 for each, count in counts.items() if count > 1}


class Learner(Protocol):
    """Learns access sequences and predicts the next key."""

    def __len__(self) -> int: ...

    def evict(self) -> None: ...

    def learn(self, trail: tuple[bytes, ...], key: bytes) -> None: ...

    def guess(self, trail: tuple[bytes, ...]) -> list[Prediction]: ...


class Markov:
    """Markov chains of all orders."""

    def __init__(self) -> None:
        self._contexts: OrderedDict[tuple[bytes, ...], _Context] = OrderedDict()
        """In LRU order, most recent last."""

    def __len__(self) -> int:
        return len(self._contexts)

    def evict(self) -> None:
        evict_oldest(self._contexts)

    def learn(self, trail: tuple[bytes, ...], key: bytes) -> None:
        """Record that `key` followed `trail`. Only the last ORDERS keys of the trail are used."""
        contexts = self._contexts
        for order in range(1, min(len(trail), ORDERS) + 1):
            name = trail[-order:]
            context = contexts.pop(name, None)
            if context is None:
                context = _Context()
            contexts[name] = context
            context.add(key)

    def guess(self, trail: tuple[bytes, ...], limit: int = SUCCESSORS) -> list[Prediction]:
        """Predict the next keys, most likely first. The probabilities sum to at most 1."""
        found: dict[bytes, Prediction] = {}
        left = 1.0
        for order in range(min(len(trail), ORDERS), 0, -1):
            context = self._contexts.get(trail[-order:])
            if context is None or context.total < SEEN_MIN:
                continue
            # Reserve the escape probability for shorter contexts (PPM method C).
            unit = left / (context.total + len(context.counts))
            for key, count in context.counts.items():
                known = found.get(key)
                probability = count * unit
                if known is None:
                    found[key] = Prediction(key, probability, order, context.total)
                else:
                    found[key] = known._replace(probability=known.probability + probability)
            left = len(context.counts) * unit
        return sorted(found.values(), key=lambda guess: (-guess.probability, guess.key))[:limit]


class VisitorHistories:
    """The last `keys` keys of each visitor. A visitor's history resets after `gap_s` of inactivity."""

    def __init__(self, gap_s: float, keys: int = ORDERS + 1) -> None:
        self.keys = keys
        self.name_bytes = 0
        """The total length of the visitors' names."""
        self.gap_s = gap_s
        self._trails: OrderedDict[bytes, tuple[float, tuple[bytes, ...]]] = OrderedDict()
        """In LRU order, most recent last."""

    def __len__(self) -> int:
        return len(self._trails)

    def evict(self) -> None:
        self.name_bytes -= sum(map(len, evict_oldest(self._trails)))

    def step(self, visitor: bytes, key: bytes, now: float) -> tuple[bytes, ...] | None:
        """Record a request and return the visitor's previous keys, oldest first, or None if it repeats the last key."""
        if visitor not in self._trails:
            self.name_bytes += len(visitor)
        at, trail = self._trails.pop(visitor, (now, ()))
        if now - at > self.gap_s:
            trail = ()
        elif trail and trail[-1] == key:
            self._trails[visitor] = (now, trail)
            return None
        self._trails[visitor] = (now, (*trail, key)[-self.keys :])
        return trail
