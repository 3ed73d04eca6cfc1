"""Finds the part of an update whose dependencies are present. pycrdt produces wrong text if it is given the rest."""

from bisect import bisect_left
from heapq import heappop, heappush

from agent.core.yjs.encoding import NESTING_MAX, MalformedError
from agent.core.yjs.update import Block, Id, Update


class CausalIndex:
    """A document's state vector, and the nesting depth of each of its blocks."""

    __slots__ = ("_depths", "clocks")

    def __init__(self) -> None:
        self.clocks: dict[int, int] = {}
        self._depths: dict[int, list[tuple[int, int]]] = {}
        """By client: (clock, depth) wherever the depth changes, starting from 0."""

    def admit(self, update: Update) -> dict[int, list[Block]]:
        """Record and return the new blocks that can be applied now. After a MalformedError the index must be rebuilt."""
        clocks = self.clocks
        admitted: dict[int, list[Block]] = {}
        runnable = [(client, 0) for client in update.blocks]
        waiting: dict[int, list[tuple[int, int, int]]] = {}  # by awaited client: a heap of (awaited clock, client, block index)
        while runnable:
            client, first = runnable.pop()
            blocks = update.blocks[client]
            for index in range(first, len(blocks)):
                block = blocks[index]
                clock = clocks.get(client, 0)
                if block.clock + block.length <= clock:
                    continue
                if block.clock > clock:
                    break
                if missing := self._missing_dependency(block):
                    heappush(waiting.setdefault(missing[0], []), (missing[1], client, index))
                    break
                if self._depths or block.parent:
                    self._record_depth(client, clock, block)
                clocks[client] = block.clock + block.length
                admitted.setdefault(client, []).append(block)
            waiters = waiting.get(client)
            while waiters and waiters[0][0] < clocks.get(client, 0):
                runnable.append(heappop(waiters)[1:])
        return admitted

    def _missing_dependency(self, block: Block) -> Id | None:
        for dependency in (block.left, block.right, block.parent):
            if dependency is not None and dependency[1] >= self.clocks.get(dependency[0], 0):
                return dependency
        return None

    def _record_depth(self, client: int, clock: int, block: Block) -> None:
        depth = self._depth(block.parent) + 1 if block.parent else max(self._depth(block.left), self._depth(block.right))
        if depth > NESTING_MAX:
            raise MalformedError(f"shared types nested deeper than {NESTING_MAX} levels")
        if depth != self._depth((client, clock)):
            self._depths.setdefault(client, []).append((clock, depth))

    def _depth(self, position: Id | None) -> int:
        if position is None:
            return 0
        changes = self._depths.get(position[0], [])
        index = bisect_left(changes, (position[1] + 1, 0))
        return changes[index - 1][1] if index else 0
