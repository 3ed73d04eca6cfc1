"""Copies a request's body for plugins and mirrors while it streams to the upstream."""

from collections.abc import Callable

from agent.core.table_budget import TABLES_BYTES_MAX


class CopyBudget:
    """The memory for all copies in flight, because per-request limits do not bound the total.

    Copies count as a table, since one may be dropped. In the byte budget, mirrors could make a guard refuse requests.
    """

    def __init__(self) -> None:
        self.bytes_max = TABLES_BYTES_MAX
        self.used_bytes = 0

    def resize(self, bytes_max: int) -> None:
        self.bytes_max = bytes_max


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
        if self._size > self._limit or self._budget.used_bytes + len(piece) > self._budget.bytes_max:
            self.release()
        elif self._pieces is not None:
            self._pieces.append(piece)
            self._budget.used_bytes += len(piece)

    def end(self) -> None:
        """Deliver the complete body."""
        body = None if self._pieces is None else b"".join(self._pieces)
        self.release()
        self._deliver(body, self._size)

    def release(self) -> None:
        """Drop what has been copied."""
        self._budget.used_bytes -= sum(map(len, self._pieces or ()))
        self._pieces = None
