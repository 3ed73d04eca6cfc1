"""Small caches without contents, on a sample of the keys: what another shape would have answered.

A key is in the sample when the lowest bits of its hash are 0; a cache of a 64th of the room that sees a 64th of the keys has
nearly the hit ratio of the whole (Waldspurger et al., Cache Modeling and Optimization using Miniature Simulations, USENIX ATC
2017). All shadows see the same sample, so what they differ in is the shape, not the luck.
"""

from math import sqrt

from agent.core.cache.eviction.base import Node
from agent.core.cache.eviction.queues import Queues, Shape


class ShadowNode(Node):
    """Where a shadow has a key."""

    __slots__ = ("key",)

    def __init__(self, key: "Key") -> None:
        super().__init__(0, 0)
        self.key = key


class Key:
    """A key of the sample, which one shadow at least holds: found once for all of them."""

    __slots__ = ("holders", "ident", "places")

    def __init__(self, shadows: int) -> None:
        self.ident = 0
        self.holders = 0
        """How many shadows hold it."""
        self.places = [ShadowNode(self) for _ in range(shadows)]
        """One for each shadow; that of one that does not hold it is in no queue."""


class Shadow:
    """One shape on the sample."""

    def __init__(self, capacity: int, shape: Shape) -> None:
        self.queues = Queues(capacity, shape)
        self.saved = 0.0
        """Cost of what it answered since the last judgement."""

    def entries(self) -> int:
        return self.queues.small.count + self.queues.main.count


class Shadows:
    """All shapes on one sample."""

    def __init__(self, capacity: int, shapes: tuple[Shape, ...]) -> None:
        self.capacity = capacity
        self.each = [Shadow(capacity, shape) for shape in shapes]
        self.keys: dict[int, Key] = {}
        self._spare: list[Key] = []
        """Keys that no shadow holds any more, to be used for others: making one takes longer than all shadows do."""

    def access(self, ident: int, size: int, cost: float) -> None:
        """A request of a sampled key."""
        key = self.keys.get(ident)
        if key is None:
            key = self._add(ident)
        key.holders += 1  # This request: the key may go and come while it lasts.
        number = 0
        for shadow in self.each:
            place = key.places[number]
            number += 1
            if place.queue:
                shadow.saved += cost
                if place.size == size:
                    shadow.queues.hit(place)
                    continue
                shadow.queues.remove(place)
                key.holders -= 1
            if size <= self.capacity:
                place.size = size
                place.cost = cost
                key.holders += 1
                self._release(shadow.queues.insert(place))
        key.holders -= 1
        if key.holders == 0:
            self._drop(key)

    def forget(self, ident: int) -> None:
        key = self.keys.get(ident)
        if key is not None:
            for shadow, place in zip(self.each, key.places, strict=True):
                shadow.queues.remove(place)
            self._drop(key)

    def resample(self, mask: int) -> None:
        """Take a sample that is part of the present one, or of which the present one is part."""
        for ident in [ident for ident in self.keys if ident & mask]:
            self.forget(ident)
        self._spare.clear()

    def resize(self, capacity: int) -> None:
        if capacity != self.capacity:
            self.capacity = capacity
            for shadow in self.each:
                self._release(shadow.queues.resize(capacity))

    def entries(self) -> int:
        """Of the one that holds the most."""
        return max([shadow.entries() for shadow in self.each])

    def _add(self, ident: int) -> Key:
        key = self._spare.pop() if self._spare else Key(len(self.each))
        key.ident = ident
        for place in key.places:
            place.ident = ident
        self.keys[ident] = key
        return key

    def _release(self, gone: list[Node]) -> None:
        for place in gone:
            assert isinstance(place, ShadowNode)
            key = place.key
            key.holders -= 1
            if key.holders == 0:
                self._drop(key)

    def _drop(self, key: Key) -> None:
        key.holders = 0
        del self.keys[key.ident]
        self._spare.append(key)


class Lead:
    """By how much one is ahead of another, block by block, the latest counting most; and how sure that is.

    The spread is that of whole blocks: a burst that favours one of them is one observation, not a thousand."""

    __slots__ = ("spread", "total")

    def __init__(self) -> None:
        self.total = 0.0
        self.spread = 0.0

    def add(self, difference: float, decay: float) -> None:
        self.total = self.total * decay + difference
        self.spread = self.spread * decay + difference * difference

    def certainty(self, least_spread: float) -> float:
        """In standard deviations."""
        return self.total / sqrt(self.spread + least_spread) if self.total else 0.0
