"""Metadata-only caches that simulate each shape on a sample of the keys.

A key is sampled if the low bits of its hash are 0. A cache with 1/64 of the capacity that sees 1/64 of the keys has nearly the full cache's
hit ratio (Waldspurger et al., Cache Modeling and Optimization using Miniature Simulations, USENIX ATC 2017). All shadows use the same
sample, so their differences come from the shape, not from sampling noise.
"""

from math import sqrt

from agent.cache.eviction.base import Node
from agent.cache.eviction.queues import Queues, Shape


class ShadowNode(Node):
    """A key's node in one shadow cache."""

    __slots__ = ("key",)

    def __init__(self, key: Key) -> None:
        super().__init__(0, 0)
        self.key = key


class Key:
    """A sampled key that at least one shadow holds. One lookup serves all shadows."""

    __slots__ = ("holders", "ident", "places")

    def __init__(self, shadows: int) -> None:
        self.ident = 0
        self.holders = 0
        """How many shadows hold it."""
        self.places = [ShadowNode(self) for _ in range(shadows)]
        """One node per shadow. It is in no queue if that shadow does not hold the key."""


class Shadow:
    """The simulation of one shape."""

    def __init__(self, capacity: int, shape: Shape) -> None:
        self.queues = Queues(capacity, shape)
        self.saved = 0.0
        """Miss cost saved by hits since the last evaluation."""

    def entries(self) -> int:
        return self.queues.small.count + self.queues.main.count


class Shadows:
    """The simulations of all shapes on one sample."""

    def __init__(self, capacity: int, shapes: tuple[Shape, ...]) -> None:
        self.capacity = capacity
        self.each = [Shadow(capacity, shape) for shape in shapes]
        self.keys: dict[int, Key] = {}
        self._spare: list[Key] = []
        """A free list, because allocating a `Key` takes longer than updating all shadows."""

    def access(self, ident: int, size: int, cost: float) -> None:
        """Simulate a request for a sampled key."""
        key = self.keys.get(ident)
        if key is None:
            key = self._add(ident)
        key.holders += 1  # pin the key, which may be evicted and reinserted during this call
        number = 0
        for shadow in self.each:
            node = key.places[number]
            number += 1
            if node.queue:
                shadow.saved += cost
                if node.size == size:
                    shadow.queues.hit(node)
                    continue
                shadow.queues.remove(node)
                key.holders -= 1
            if size <= self.capacity:
                node.size = size
                node.cost = cost
                key.holders += 1
                self._release(shadow.queues.insert(node))
        key.holders -= 1
        if key.holders == 0:
            self._drop(key)

    def forget(self, ident: int) -> None:
        key = self.keys.get(ident)
        if key is not None:
            for shadow, node in zip(self.each, key.places, strict=True):
                shadow.queues.remove(node)
            self._drop(key)

    def resample(self, mask: int) -> None:
        """Switch to a sample that is a subset or superset of the current one."""
        for ident in [ident for ident in self.keys if ident & mask]:
            self.forget(ident)
        self._spare.clear()

    def resize(self, capacity: int) -> None:
        if capacity != self.capacity:
            self.capacity = capacity
            for shadow in self.each:
                self._release(shadow.queues.resize(capacity))

    def entries(self) -> int:
        """Return the largest shadow's entry count."""
        return max([shadow.entries() for shadow in self.each])

    def _add(self, ident: int) -> Key:
        key = self._spare.pop() if self._spare else Key(len(self.each))
        key.ident = ident
        for node in key.places:
            node.ident = ident
        self.keys[ident] = key
        return key

    def _release(self, evicted: list[Node]) -> None:
        for node in evicted:
            assert isinstance(node, ShadowNode)
            key = node.key
            key.holders -= 1
            if key.holders == 0:
                self._drop(key)

    def _drop(self, key: Key) -> None:
        key.holders = 0
        del self.keys[key.ident]
        self._spare.append(key)


class Lead:
    """One shape's exponentially weighted lead over another, with its variance.

    Variance is measured per block, so a burst that favours one shape counts as a single observation.
    """

    __slots__ = ("spread", "total")

    def __init__(self) -> None:
        self.total = 0.0
        self.spread = 0.0

    def add(self, difference: float, decay: float) -> None:
        self.total = self.total * decay + difference
        self.spread = self.spread * decay + difference * difference

    def certainty(self, least_spread: float) -> float:
        """Return the lead in standard deviations."""
        return self.total / sqrt(self.spread + least_spread) if self.total else 0.0
