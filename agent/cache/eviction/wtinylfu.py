"""W-TinyLFU (Einziger, Friedman and Manes, ACM TOS 2017): a small LRU window, and a segmented LRU with frequency-based admission."""

from typing import Final

from agent.cache.eviction.base import Node, NodeList, Policy

WINDOW: Final = 1
PROBATION: Final = 2
PROTECTED: Final = 3
WINDOW_SHARE: Final = 0.01
PROTECTED_SHARE: Final = 0.8
COUNT_MAX: Final = 15
SAMPLE_FACTOR: Final = 10


HALVED: Final = bytes([count >> 1 for count in range(256)])


class Sketch:
    """A four-row count-min sketch. All counts are halved after ten times its width in additions."""

    def __init__(self, width: int) -> None:
        size = 64
        while size < width:
            size *= 2
        self._mask = size - 1
        self._rows = [bytearray(size) for _ in range(4)]
        self._additions = 0
        self._sample = SAMPLE_FACTOR * size

    def add(self, ident: int) -> None:
        h = ident ^ (ident >> 29)
        mask = self._mask
        for row in range(4):
            counts = self._rows[row]
            index = (h >> (row * 13)) & mask
            if counts[index] < COUNT_MAX:
                counts[index] += 1
        self._additions += 1
        if self._additions >= self._sample:
            self._additions //= 2
            for row in range(4):
                self._rows[row] = self._rows[row].translate(HALVED)

    def estimate(self, ident: int) -> int:
        h = ident ^ (ident >> 29)
        mask = self._mask
        minimum = COUNT_MAX
        for row in range(4):
            count = self._rows[row][(h >> (row * 13)) & mask]
            if count < minimum:
                minimum = count
        return minimum


class WTinyLfu(Policy):
    def __init__(self, capacity: int) -> None:
        super().__init__(capacity)
        self.window = NodeList(WINDOW)
        self.probation = NodeList(PROBATION)
        self.protected = NodeList(PROTECTED)
        self._sketch = Sketch(min(max(capacity, 64), 1 << 17))
        self._set_shares()

    def _set_shares(self) -> None:
        self._window_max = max(1, int(self.capacity * WINDOW_SHARE))
        self._protected_max = int((self.capacity - self._window_max) * PROTECTED_SHARE)

    def hit(self, node: Node) -> None:
        self._sketch.add(node.ident)
        if node.queue == WINDOW:
            self.window.refresh(node)
        elif node.queue == PROTECTED:
            self.protected.refresh(node)
        elif node.queue == PROBATION:
            self.probation.remove(node)
            self.protected.push(node)
            while self.protected.size > self._protected_max:
                oldest = self.protected.oldest
                if oldest is None:
                    break
                self.protected.remove(oldest)
                self.probation.push(oldest)

    def insert(self, node: Node) -> list[Node]:
        self._sketch.add(node.ident)
        self.window.push(node)
        self.used += node.size
        evicted: list[Node] = []
        while self.window.size > self._window_max:
            candidate = self.window.oldest
            if candidate is None:
                break
            self.window.remove(candidate)
            self.probation.push(candidate)
            self._admit(candidate, evicted)
        self._shrink(evicted)
        return evicted

    def remove(self, node: Node) -> None:
        if node.queue == WINDOW:
            self.window.remove(node)
        elif node.queue == PROBATION:
            self.probation.remove(node)
        elif node.queue == PROTECTED:
            self.protected.remove(node)
        else:
            return
        self.used -= node.size

    def lists(self) -> list[NodeList]:
        return [self.protected, self.window, self.probation]

    def resize(self, capacity: int) -> list[Node]:
        self.capacity = capacity
        self._set_shares()
        evicted: list[Node] = []
        self._shrink(evicted)
        return evicted

    def _admit(self, candidate: Node, evicted: list[Node]) -> None:
        """While over capacity, evict the less frequent of the candidate and the oldest probation node."""
        while self.used > self.capacity:
            victim = self.probation.oldest
            if victim is None or victim is candidate:
                victim = self.protected.oldest or candidate
            if victim is not candidate and self._sketch.estimate(candidate.ident) <= self._sketch.estimate(victim.ident):
                victim = candidate
            self.remove(victim)
            evicted.append(victim)
            if victim is candidate:
                return

    def _shrink(self, evicted: list[Node]) -> None:
        while self.used > self.capacity:
            victim = self.probation.oldest or self.protected.oldest or self.window.oldest
            if victim is None:
                return
            self.remove(victim)
            evicted.append(victim)
