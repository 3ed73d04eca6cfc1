"""Copies a request's body for plugins and mirrors while it streams to the upstream."""

from collections.abc import Callable
from typing import Final, Protocol

COPIES_BYTES_MAX: Final = 64 * 1024 * 1024
"""Limit on all in-flight body copies together, because per-request limits do not bound the total."""


class CopyBudget(Protocol):
    copied: int


class BodyTap:
    """Buffers up to `limit` bytes. `deliver` gets the body, or None if it did not fit, and its size."""

    def __init__(self, budget: CopyBudget, limit: int, deliver: Callable[[bytes | None, int], None]) -> None:
        self._budget = budget
        self._limit = limit
        self._deliver = deliver
        self._pieces: list[bytes] | None = []
        self._size = 0

    def add(self, piece: bytes) -> None:
        self._size += len(piece)
        if self._size > self._limit or self._budget.copied + len(piece) > COPIES_BYTES_MAX:
            self.release()
        elif self._pieces is not None:
            self._pieces.append(piece)
            self._budget.copied += len(piece)

    def end(self) -> None:
        """Deliver the complete body."""
        body = None if self._pieces is None else b"".join(self._pieces)
        self.release()
        self._deliver(body, self._size)

    def release(self) -> None:
        """Drop what has been copied."""
        self._budget.copied -= sum(map(len, self._pieces or ()))
        self._pieces = None
