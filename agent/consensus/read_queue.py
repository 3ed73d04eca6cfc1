"""Batches pending reads and decides when to submit them to the replica."""

from math import inf
from typing import Final

from agent.consensus.interfaces import Ready

GATHER_S: Final = 0.001
"""How long new reads wait behind an in-flight round, so that more of them share the cost of the next."""


class ReadQueue:
    """Keeps lease reads and ReadIndex reads in separate batches."""

    def __init__(self) -> None:
        self._new: dict[bool, list[Ready]] = {False: [], True: []}
        self._in_flight: dict[int, list[Ready]] = {}
        """In-flight batches by ticket."""
        self._submitted_at = -inf

    def __len__(self) -> int:
        """Number of in-flight batches."""
        return len(self._in_flight)

    def add(self, ready: Ready, lease: bool) -> None:
        self._new[lease].append(ready)

    @property
    def due_at(self) -> float:
        """The deadline for submitting the queued reads."""
        return self._submitted_at + GATHER_S if self._new[False] or self._new[True] else inf

    def due(self, now: float) -> list[tuple[bool, list[Ready]]]:
        """Remove and return the (lease, reads) batches to submit now."""
        new = self._new
        if (self._in_flight and now < self._submitted_at + GATHER_S) or not (new[False] or new[True]):
            return []
        self._new = {False: [], True: []}
        self._submitted_at = now
        return [(lease, reads) for lease, reads in new.items() if reads]

    def submitted(self, ticket: int, reads: list[Ready]) -> None:
        """Record a batch submitted to the replica."""
        self._in_flight[ticket] = reads

    def take(self, ticket: int) -> list[Ready] | None:
        """Remove and return the reads of a completed batch."""
        return self._in_flight.pop(ticket, None)

    def take_all(self) -> list[Ready]:
        """Remove and return all reads, for shutdown."""
        all_reads = [ready for reads in (*self._in_flight.values(), *self._new.values()) for ready in reads]
        self._in_flight.clear()
        self._new = {False: [], True: []}
        return all_reads
