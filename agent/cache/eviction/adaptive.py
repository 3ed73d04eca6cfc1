"""An eviction policy that tunes its queue parameters (a `Shape`) to the traffic at run time.

Shadow caches (`agent.cache.eviction.adaptive`) simulate ten shapes on a sample of the keys. The cache adopts a shape whose lead exceeds
both noise and the cost of switching. Nothing is flushed: the queues converge as entries are inserted and evicted.
docs/benchmarks/performance.md has hit ratios.

The most important parameter is the length of the ghost list, which remembers the keys of recently evicted entries. A key that returns while
it is listed goes straight to the main queue. Suppose that a key comes back after 3,000 other evictions: a ghost list of 5,000 keys
recognizes it, and one of 1,000 treats it as new. The best length depends on the traffic and the cache size. Only a significant lead counts,
because following short bursts evicts entries that are needed again.

Two alternatives were rejected. GDSF saves more waiting time, but needs a heap. Time-based ghost lists improve some traces, but worsen the
worst case.
"""

from math import sqrt
from typing import Final

from agent.cache.eviction.base import Node
from agent.cache.eviction.queues import FREQ_MAX, USE, Queues, Shape

SHAPES: Final = (
    Shape("s3fifo", 0.1, 2, 3, 1.0),
    Shape("balance", 0.2, 2, 7, 1.0),
    Shape("forget", 0.01, 1, 7, 0.0),
    Shape("keep", 0.01, 1, 7, 0.5),
    Shape("level", 0.01, 1, 7, 1.0),
    Shape("recall", 0.01, 1, 7, 2.0),
    Shape("far", 0.01, 1, 7, 5.0),
    Shape("recent", 0.7, 1, 3, 1.0),
    Shape("hold", 0.01, 1, 7, 0.0, fills=True),
    Shape("hold and recall", 0.01, 1, 7, 1.0, fills=True),
)
"""The first is the paper's S3-FIFO: the best single shape, and the initial one. "balance" suits churn. "forget" to "far" have a tiny small
queue and ghost lists of zero to five times the cache size, the parameter in which workloads differ most. "recent" suits short-lived reuse,
and the holding shapes suit loops larger than the cache.
"""
SHIFT_MIN: Final = 3
SHIFT_MAX: Final = 5
SHIFT_LAST: Final = 14
"""The sample is 1/8 to 1/32 of the keys, or less for very large caches."""
SHADOW_ENTRIES: Final = 512
"""Above this many shadow entries the sampling rate is halved, down to 1/32. Below a quarter of it, the rate is doubled."""
SHADOW_ENTRIES_MAX: Final = 8192
"""Above this many entries the rate is halved further, which bounds the shadows' memory."""
SHADOW_CAPACITY_MIN: Final = 4
BLOCK_MIN: Final = 32
BLOCK_MAX: Final = 1024
"""Bounds on the sampled requests between evaluations. Within them, a block equals the shadow's entry count."""
DECAY: Final = 1.0 - 1.0 / 20
"""Decay per block, which gives a memory of about 20 blocks."""
SWITCH_SIGMAS: Final = 1.0
"""Standard deviations by which another shape must be ahead."""
MOVE_COST: Final = 0.1
"""Required lead, in hits, per entry that would have to change queues."""
HOLD_COST: Final = 0.2
"""Required lead per cached entry for a shape that admits nothing new, because a wrong switch takes long to undo."""
SAMPLED: Final = (1 << SHIFT_MIN) - 1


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
    """Metadata-only caches that simulate each shape on a sample of the keys.

    A key is sampled if the low bits of its hash are 0. A cache with 1/64 of the capacity that sees 1/64 of the keys has nearly the full
    cache's hit ratio (Waldspurger et al., Cache Modeling and Optimization using Miniature Simulations, USENIX ATC 2017). All shadows use
    the same sample, so their differences come from the shape, not from sampling noise. The simulations of all shapes on one sample.
    """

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


class Adaptive(Queues):
    def __init__(self, capacity: int) -> None:
        super().__init__(capacity, SHAPES[0])
        self.chosen = 0
        self._shift = SHIFT_MIN
        self._mask = (1 << SHIFT_MIN) - 1
        self._sampled = [0] * (SHIFT_LAST + 1)
        """Total size of the cached entries in the sample, for each sampling rate."""
        self._shadows = Shadows(self._shadow_capacity(), SHAPES)
        self._leads = [Lead() for _ in range(len(SHAPES) * len(SHAPES))]
        self._seen = 0
        self._block = BLOCK_MIN
        self._wanted = 0.0
        self._differ = False

    def hit(self, node: Node) -> None:
        if node.freq < FREQ_MAX:
            node.freq += USE
        if node.ident & self._mask == 0:
            self._observe(node)

    def insert(self, node: Node) -> list[Node]:
        if node.ident & self._mask == 0:
            self._observe(node)
        gone = super().insert(node)
        if node.ident & SAMPLED == 0:
            self._tally(node.ident, node.size)
        for old in gone:
            if old.ident & SAMPLED == 0:
                self._tally(old.ident, -old.size)
        return gone

    def remove(self, node: Node) -> None:
        """Also remove the node from the shadows, which would otherwise count hits on purged entries."""
        if node.queue and node.ident & SAMPLED == 0:
            self._tally(node.ident, -node.size)
        self._take(node)
        if node.ident & self._mask == 0:
            self._shadows.forget(node.ident)

    def resize(self, capacity: int) -> list[Node]:
        gone = super().resize(capacity)
        for old in gone:
            if old.ident & SAMPLED == 0:
                self._tally(old.ident, -old.size)
        self._shadows.resize(self._shadow_capacity())
        return gone

    def _tally(self, ident: int, size: int) -> None:
        for shift in range(SHIFT_MIN, SHIFT_LAST + 1):
            if ident & ((1 << shift) - 1):
                return
            self._sampled[shift] += size

    def _shadow_capacity(self) -> int:
        """Scale the capacity by the sample's actual share of the cache, once that is half full.

        A sample of a few hundred keys can be 10% above its expected size, which would make a loop that fits appear not to.
        """
        sampled = self._sampled[self._shift]
        if sampled and self.used * 2 > self.capacity:
            return max(SHADOW_CAPACITY_MIN, round(self.capacity * (sampled / self.used)))
        return max(SHADOW_CAPACITY_MIN, self.capacity >> self._shift)

    def _observe(self, node: Node) -> None:
        self._wanted += node.cost
        self._shadows.access(node.ident, node.size, node.cost)
        self._seen += 1
        if self._seen >= self._block:
            self._evaluate()

    def _evaluate(self) -> None:
        """At the end of a block, compare the shapes and adjust the sampling rate."""
        shadows = self._shadows
        saved = [shadow.saved for shadow in shadows.each]
        min_variance = self._wanted * self._wanted / self._seen
        self._differ = self._differ or max(saved) > min(saved)
        if self._differ:
            self._compare(saved, min_variance)
        entries = shadows.entries()
        if entries > (SHADOW_ENTRIES if self._shift < SHIFT_MAX else SHADOW_ENTRIES_MAX) and self._shift < SHIFT_LAST:
            self._resample(self._shift + 1)
        elif entries * 4 < SHADOW_ENTRIES and self._shift > SHIFT_MIN:
            self._resample(self._shift - 1)
        shadows.resize(self._shadow_capacity())
        self._block = min(max(BLOCK_MIN, entries), BLOCK_MAX)
        self._seen = 0
        self._wanted = 0.0
        for shadow in shadows.each:
            shadow.saved = 0.0

    def _compare(self, saved: list[float], min_variance: float) -> None:
        count = len(saved)
        for one in range(count):
            for other in range(count):
                if one != other:
                    self._leads[one * count + other].add(saved[one] - saved[other], DECAY)
        chosen = self.chosen
        best, ahead = chosen, 0.0
        held = self._shadows.each[chosen].entries() * self._wanted / self._seen
        for one in range(count):
            shape, lead = SHAPES[one], self._leads[one * count + chosen]
            closed = shape.fills and shape.ghosts == 0.0
            switch_cost = held * (HOLD_COST if closed else MOVE_COST * abs(shape.share - SHAPES[chosen].share))
            if one != chosen and lead.total > max(ahead, switch_cost) and lead.certainty(min_variance) > SWITCH_SIGMAS:
                best, ahead = one, lead.total
        if best != chosen:
            self.chosen = best
            self.reshape(SHAPES[best])

    def _resample(self, shift: int) -> None:
        self._shift = shift
        self._mask = (1 << shift) - 1
        self._shadows.resample(self._mask)
