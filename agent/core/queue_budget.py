"""One budget for the queues that grow while their receiver is slow or down: a peer, a Redis node, a region or the audit destination.

It is apart from the byte budget, because an outage would otherwise take the room of requests for as long as it lasts.
"""

from functools import cache
from typing import Final, Protocol

MIB: Final = 1024 * 1024
MEMORY_SHARE: Final = 1 / 8
BYTES_MIN: Final = 24 * MIB
"""More than the windows of all senders on one peer connection, so that a peer which reads loses nothing."""
BYTES_MAX: Final = 128 * MIB
SHORT_QUEUE_BYTES: Final = 256 * 1024


class Queue(Protocol):
    @property
    def queued_bytes(self) -> int:
        """A queue must be emptied before it is discarded, or it counts forever."""


class QueueBudget:
    def __init__(self, bytes_max: int, short_bytes: int = SHORT_QUEUE_BYTES) -> None:
        self.bytes_max = bytes_max
        self._short_bytes = short_bytes
        self._long: set[Queue] = set()

    def follow(self, memory_limit: int) -> None:
        """Take the size from the process's memory limit, which is 0 if there is none."""
        share = int(memory_limit * MEMORY_SHARE) or BYTES_MAX
        self.bytes_max = min(max(share, BYTES_MIN), BYTES_MAX)

    def is_full(self, queue: Queue) -> bool:
        """Whether the queue must refuse its next entry. Over budget, only those with more than an equal share do.

        So one receiver's outage costs the others nothing. Short queues are not counted.
        """
        size = queue.queued_bytes
        if size <= self._short_bytes:
            return False
        self._long = {other for other in (queue, *self._long) if other.queued_bytes > self._short_bytes}
        total = sum(other.queued_bytes for other in self._long)
        return total >= self.bytes_max and size * len(self._long) >= self.bytes_max


@cache
def queue_budget() -> QueueBudget:
    return QueueBudget(BYTES_MAX)
