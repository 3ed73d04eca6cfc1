"""Admission and eviction of personal copies: the responses that belong to one caller's credentials."""

from typing import Final

from agent.cache.eviction.base import IDENT_MASK, Ghosts, Node
from agent.cache.eviction.lru import Lru

CALLERS_MAX: Final = 16_384
"""For this many further copies, a caller counts as one that has been here before."""
UNUSED_SHARE: Final = 64


class PersonalCopies(Lru):
    """Holds personal copies apart from the shared entries. `Node.freq` is 1 once a copy has been used."""

    def __init__(self, capacity: int) -> None:
        super().__init__(capacity)
        self._unused_bytes = 0
        self._callers = Ghosts()

    def is_likely_to_return(self, variant: bytes, store_bytes: int) -> bool:
        """Record a caller, and return whether it is worth a copy.

        A caller that has been here before is. A new one is only while copies get used, that is, while few unused ones have piled up.
        """
        caller = hash(variant) & IDENT_MASK
        has_returned = self._callers.take(caller)
        self._callers.add(caller, CALLERS_MAX)
        return has_returned or self._unused_bytes < store_bytes // UNUSED_SHARE

    def insert(self, node: Node) -> list[Node]:
        node.freq = 0
        self._unused_bytes += node.size
        return super().insert(node)

    def hit(self, node: Node) -> None:
        self._stop_counting(node)
        self.nodes.refresh(node)

    def remove(self, node: Node) -> None:
        self._stop_counting(node)
        super().remove(node)

    def _stop_counting(self, node: Node) -> None:
        if node.freq == 0:
            node.freq = 1
            self._unused_bytes -= node.size
