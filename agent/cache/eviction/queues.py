"""A parameterized, cost-aware version of the two S3-FIFO queues.

S3-FIFO (Yang et al., SOSP 2023) is one `Shape`: a small queue of 10%, promotion after two hits, and as many ghosts as entries. The shape
can change at any time; nodes move only when space is needed.

An entry's value is hits times refetch cost divided by size (Cherkasova's GDSF, 1998). Each hit adds 16 credits, and each reinsertion into
the main queue charges a *step*. The step is 16 for an entry with the median size-to-cost ratio of eviction candidates. With uniform sizes
and costs, every step is 16 and the queues behave as in the paper.
"""

from typing import Final

from agent.cache.eviction.base import Ghosts, Node, NodeList, Policy

SMALL: Final = 1
MAIN: Final = 2
USE: Final = 16
"""Credit added to `Node.freq` per hit."""
FREQ_MAX: Final = 15 * USE
STEP_MAX: Final = 4096
REINSERTIONS_MAX: Final = 256
"""Maximum reinsertions before an eviction is forced, which bounds insertion time. A large cache that has just filled has long runs of used
nodes: a limit of 32 cost 0.4 points of hit ratio on the P3 trace at 100,000 entries.
"""
GHOSTS_MIN: Final = 64
MEDIAN_STEP: Final = 0.002


class Shape:
    """Queue proportions and promotion thresholds."""

    __slots__ = ("fills", "ghosts", "name", "share", "uses", "uses_max")

    def __init__(self, name: str, share: float, uses: int, uses_max: int, ghosts: float, fills: bool = False) -> None:
        self.name = name
        self.share = share
        """The small queue's fraction of the capacity."""
        self.uses = uses
        """Hits in the small queue required for promotion to the main queue."""
        self.uses_max = uses_max
        """Maximum hits counted in the main queue."""
        self.ghosts = ghosts
        """Ghost list size, as a multiple of the number of cached entries."""
        self.fills = fills
        """Promote even unused nodes until the main queue is full, so that part of a loop larger than the cache stays cached."""


class Queues(Policy):
    def __init__(self, capacity: int, shape: Shape) -> None:
        super().__init__(capacity)
        self.small = NodeList(SMALL)
        self.main = NodeList(MAIN)
        self.ghosts = Ghosts()
        self.shape = shape
        self.median = 0.0
        """Estimated median size-to-cost ratio of eviction candidates."""
        self._small_max = 1
        self.reshape(shape)

    def reshape(self, shape: Shape) -> None:
        """Change the shape. Nodes stay in place until space is needed."""
        self.shape = shape
        self._small_max = max(1, int(self.capacity * shape.share))

    def hit(self, node: Node) -> None:
        if node.freq < FREQ_MAX:
            node.freq += USE

    def insert(self, node: Node) -> list[Node]:
        node.freq = 0
        if self.median == 0.0:
            self.median = node.size / node.cost
        if self.ghosts.take(node.ident):
            self.main.push(node)
        else:
            self.small.push(node)
        self.used += node.size
        if self.used <= self.capacity:
            return []
        return self._make_room()

    def remove(self, node: Node) -> None:
        self._take(node)

    def _take(self, node: Node) -> None:
        if node.queue == SMALL:
            self.small.remove(node)
        elif node.queue == MAIN:
            self.main.remove(node)
        else:
            return
        self.used -= node.size

    def lists(self) -> list[NodeList]:
        return [self.main, self.small]

    def resize(self, capacity: int) -> list[Node]:
        self.capacity = capacity
        self.reshape(self.shape)
        return self._make_room()

    def _make_room(self) -> list[Node]:
        evicted: list[Node] = []
        turns = REINSERTIONS_MAX
        while self.used > self.capacity:
            before = len(evicted)
            if self.small.size > self._small_max or self.main.count == 0:
                self._from_small(evicted, turns <= 0)
            else:
                self._from_main(evicted)
            turns = REINSERTIONS_MAX if len(evicted) > before else turns - 1
        if self.shape.fills:
            while turns > 0 and self.small.size > self._small_max:
                turns -= 1
                self._promote_oldest()
        return evicted

    def _promote_oldest(self) -> None:
        node = self.small.oldest
        if node is not None:
            self.small.remove(node)
            node.freq = 0
            self.main.push(node)

    def _from_small(self, evicted: list[Node], force: bool) -> None:
        """Promote or evict the small queue's oldest node. `force` forces eviction."""
        node = self.small.oldest
        if node is None:
            return
        shape = self.shape
        step = self._step(node)
        if not force and _counted(node.freq, shape.uses_max, step) + USE >= (shape.uses + 1) * step:
            self._promote_oldest()
            return
        self._drop(node, evicted)
        self.ghosts.add(node.ident, max(GHOSTS_MIN, int((self.main.count + self.small.count) * shape.ghosts)))

    def _from_main(self, evicted: list[Node]) -> None:
        node = self._main_victim()
        if node is not None:
            self._drop(node, evicted)

    def _main_victim(self) -> Node | None:
        """Return the main queue's oldest node without enough credit, reinserting those before it."""
        uses_max = self.shape.uses_max
        node = self.main.oldest
        for _ in range(REINSERTIONS_MAX):
            if node is None:
                return None
            step = self._step(node)
            credit = _counted(node.freq, uses_max, step) + USE
            if credit <= step:
                return node
            node.freq = credit - step - USE
            self.main.refresh(node)
            node = self.main.oldest
        return node

    def _drop(self, node: Node, evicted: list[Node]) -> None:
        self._take(node)
        evicted.append(node)

    def _step(self, node: Node) -> int:
        """Return the node's reinsertion charge, and update the median by stochastic approximation."""
        value = node.size / node.cost
        median = self.median
        if value == median:
            return USE
        self.median = median * (1.0 + MEDIAN_STEP) if value > median else median * (1.0 - MEDIAN_STEP)
        ratio = USE * value / median
        return STEP_MAX if ratio > STEP_MAX else max(1, int(ratio))


def _counted(freq: int, uses_max: int, step: int) -> int:
    """Cap a node's credit. Large nodes pay more per reinsertion, so their cap is higher."""
    limit = uses_max * max(USE, step)
    return limit if freq > limit else freq
