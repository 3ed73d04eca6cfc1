"""Batches pending reads and decides when to submit them to the replica."""

from math import inf
from typing import Final

from agent.cluster.consensus.interfaces import Ready

GATHER_S: Final = 0.001
"""Reads that come while others are asked about wait for those to be answered, at most so long: what a question costs all members is then
shared by more of them."""


class ReadQueue:
    """Of two kinds, by whether the leader's lease is enough."""

    def __init__(self) -> None:
        self._new: dict[bool, list[Ready]] = {False: [], True: []}
        self._asked: dict[int, list[Ready]] = {}
        """By ticket."""
        self._asked_at = -inf

    def __len__(self) -> int:
        """Questions under way."""
        return len(self._asked)

    def add(self, ready: Ready, lease: bool) -> None:
        self._new[lease].append(ready)

    @property
    def due_at(self) -> float:
        """When those that wait are to be asked about at the latest."""
        return self._asked_at + GATHER_S if self._new[False] or self._new[True] else inf

    def due(self, now: float) -> list[tuple[bool, list[Ready]]]:
        """What is to be asked about now."""
        new = self._new
        if (self._asked and now < self._asked_at + GATHER_S) or not (new[False] or new[True]):
            return []
        self._new = {False: [], True: []}
        self._asked_at = now
        return [(lease, reads) for lease, reads in new.items() if reads]

    def asked(self, ticket: int, reads: list[Ready]) -> None:
        """The replica was asked about these."""
        self._asked[ticket] = reads

    def take(self, ticket: int) -> list[Ready] | None:
        """Those of a question that is answered."""
        return self._asked.pop(ticket, None)

    def take_all(self) -> list[Ready]:
        """Everything: there will be no answer."""
        all_reads = [ready for reads in (*self._asked.values(), *self._new.values()) for ready in reads]
        self._asked.clear()
        self._new = {False: [], True: []}
        return all_reads
