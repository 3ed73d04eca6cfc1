"""ARC, LIRS and GDSF as published. The cache simulator uses them as baselines; the agent does not offer them."""

import heapq
from collections import OrderedDict
from typing import Final, Protocol

from agent.cache.eviction import NAMES as OFFERED
from agent.cache.eviction import make_policy
from agent.cache.eviction.base import Node, NodeList

LIR_SHARE: Final = 0.99
"""Fraction of the capacity for blocks of low inter-reference recency (the paper's Lhirs is 1%)."""
LIRS_GHOSTS: Final = 2
"""Limit on tracked non-resident blocks, in multiples of the capacity. The paper sets none."""


class ReplayPolicy(Protocol):
    """The part of `Policy` that a replay needs. `Policy` itself is compiled and cannot have interpreted subclasses."""

    def hit(self, node: Node) -> None: ...

    def insert(self, node: Node) -> list[Node]: ...


class Arc:
    """ARC (Megiddo and Modha, FAST 2003, figure 4), for entries of size 1."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self.recent = NodeList(1)
        self.frequent = NodeList(2)
        self.recent_ghosts: OrderedDict[int, None] = OrderedDict()
        self.frequent_ghosts: OrderedDict[int, None] = OrderedDict()
        self.target = 0.0

    def hit(self, node: Node) -> None:
        (self.recent if node.queue == 1 else self.frequent).remove(node)
        self.frequent.push(node)

    def insert(self, node: Node) -> list[Node]:
        evicted: list[Node] = []
        ident, b1, b2 = node.ident, self.recent_ghosts, self.frequent_ghosts
        if ident in b1:
            self.target = min(self.capacity, self.target + max(1.0, len(b2) / len(b1)))
            self._replace(known_as_frequent=False, evicted=evicted)
            del b1[ident]
            self.frequent.push(node)
        elif ident in b2:
            self.target = max(0.0, self.target - max(1.0, len(b1) / len(b2)))
            self._replace(known_as_frequent=True, evicted=evicted)
            del b2[ident]
            self.frequent.push(node)
        else:
            self._forget(evicted)
            self.recent.push(node)
        return evicted

    def _forget(self, evicted: list[Node]) -> None:
        """Case IV of the paper: the key is neither resident nor in a ghost list."""
        b1, b2 = self.recent_ghosts, self.frequent_ghosts
        if self.recent.count + len(b1) == self.capacity:
            if b1:
                b1.popitem(last=False)
                self._replace(known_as_frequent=False, evicted=evicted)
            elif self.recent.oldest is not None:
                node = self.recent.oldest
                self.recent.remove(node)
                evicted.append(node)
            return
        total = self.recent.count + self.frequent.count + len(b1) + len(b2)
        if total >= self.capacity:
            if total == 2 * self.capacity:
                b2.popitem(last=False)
            self._replace(known_as_frequent=False, evicted=evicted)

    def _replace(self, *, known_as_frequent: bool, evicted: list[Node]) -> None:
        if self.recent.count + self.frequent.count < self.capacity:
            return
        held = self.recent.count
        if held and (held > self.target or (known_as_frequent and held == int(self.target)) or not self.frequent.count):
            nodes, ghosts = self.recent, self.recent_ghosts
        else:
            nodes, ghosts = self.frequent, self.frequent_ghosts
        node = nodes.oldest
        assert node is not None
        nodes.remove(node)
        ghosts[node.ident] = None
        evicted.append(node)


class Lirs:
    """LIRS (Jiang and Zhang, SIGMETRICS 2002, section 3.3), for entries of size 1."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self.lir_max = max(1, min(int(capacity * LIR_SHARE), capacity - 1))
        self.lirs = 0
        self.stack: OrderedDict[int, Node | None] = OrderedDict()
        """Stack S, oldest first: LIR blocks, HIR blocks and non-resident blocks (None)."""
        self.queue: OrderedDict[int, Node] = OrderedDict()
        """Queue Q: resident HIR blocks."""
        self.ghosts: OrderedDict[int, None] = OrderedDict()

    def hit(self, node: Node) -> None:
        ident = node.ident
        if node.freq:  # LIR
            self.stack.move_to_end(ident)
            self._prune()
        elif ident in self.stack:
            self.stack.move_to_end(ident)
            del self.queue[ident]
            self._promote(node)
        else:
            self.stack[ident] = node
            self.queue.move_to_end(ident)

    def insert(self, node: Node) -> list[Node]:
        ident = node.ident
        evicted: list[Node] = []
        known = ident in self.ghosts
        if self.lirs < self.lir_max and not known:
            node.freq = 1
            self.lirs += 1
            self.stack[ident] = node
            return evicted
        if self.lirs + len(self.queue) >= self.capacity and self.queue:
            out, victim = self.queue.popitem(last=False)
            if out in self.stack:
                self.stack[out] = None
                self.ghosts[out] = None
            evicted.append(victim)
        if known:
            self.ghosts.pop(ident, None)
            self.stack[ident] = node
            self.stack.move_to_end(ident)
            self._promote(node)
        else:
            node.freq = 0
            self.stack[ident] = node
            self.queue[ident] = node
        while len(self.ghosts) > LIRS_GHOSTS * self.capacity:
            self.stack.pop(self.ghosts.popitem(last=False)[0], None)
        return evicted

    def _promote(self, node: Node) -> None:
        node.freq = 1
        self.lirs += 1
        if self.lirs > self.lir_max:
            ident, oldest = self.stack.popitem(last=False)
            assert oldest is not None
            oldest.freq = 0
            self.lirs -= 1
            self.queue[ident] = oldest
        self._prune()

    def _prune(self) -> None:
        """Prune the stack until its oldest entry is a LIR block."""
        while self.stack:
            ident = next(iter(self.stack))
            node = self.stack[ident]
            if node is not None and node.freq:
                return
            del self.stack[ident]
            self.ghosts.pop(ident, None)


class Gdsf:
    """GreedyDual-Size-Frequency (Cherkasova, HP Labs 1998). Priority is frequency × cost / size, plus that of the last victim."""

    def __init__(self, capacity: int) -> None:
        self.capacity = capacity
        self.used = 0
        self.floor = 0.0
        self.heap: list[tuple[float, int, int, Node]] = []
        self.rank: dict[int, float] = {}
        self.turn = 0

    def hit(self, node: Node) -> None:
        node.freq += 1
        self._place(node)

    def insert(self, node: Node) -> list[Node]:
        node.freq = 1
        self._place(node)
        self.used += node.size
        evicted: list[Node] = []
        while self.used > self.capacity:
            rank, _, ident, victim = heapq.heappop(self.heap)
            if self.rank.get(ident) == rank:
                self.floor = rank
                del self.rank[ident]
                self.used -= victim.size
                evicted.append(victim)
        return evicted

    def _place(self, node: Node) -> None:
        self.turn += 1
        rank = self.floor + node.freq * node.cost / node.size
        self.rank[node.ident] = rank
        heapq.heappush(self.heap, (rank, self.turn, node.ident, node))


NAMES: Final = (*OFFERED, "arc", "lirs", "gdsf")


def make(name: str, capacity: int) -> ReplayPolicy:
    """Create one of the agent's policies or a reference policy by name."""
    if name == "arc":
        return Arc(capacity)
    if name == "lirs":
        return Lirs(capacity)
    if name == "gdsf":
        return Gdsf(capacity)
    if name not in OFFERED:
        raise ValueError(f"unknown eviction policy {name!r}; expected one of {', '.join(NAMES)}")
    return make_policy(name, capacity)
