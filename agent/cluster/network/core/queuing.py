"""Weighted fair queuing between traffic classes, with round robin between the flows of a class."""

from collections import OrderedDict
from collections.abc import Mapping
from typing import Final

from agent.core.queue_budget import queue_budget
from agent.core.token_bucket import TokenBucket

BURST_S: Final = 0.005
CATCH_UP_S: Final = 0.1
"""A sender with a backlog may make up for this much time that it lost to a busy event loop, a CPU quota or a retransmission."""


class Pacer:
    """Spaces packets to `rate` bytes per second. 0 is unlimited."""

    def __init__(self, rate: int) -> None:
        self._bucket = TokenBucket(rate, rate * BURST_S, level=0.0)
        self.ready_at = 0.0

    def charge(self, size: int, now: float) -> None:
        if self._bucket.rate:
            self._bucket.take(size, now)
            self.ready_at = self._bucket.empty_at

    def set_backlog(self, *, has_backlog: bool) -> None:
        self._bucket.burst = self._bucket.rate * (CATCH_UP_S if has_backlog else BURST_S)


class ClassQueue:
    def __init__(self, weight: int, rate: int) -> None:
        self.weight = weight
        self.pacer = Pacer(rate)
        self.start_tag = 0.0
        self.queued_bytes = self.sent_bytes = 0
        self._flows: OrderedDict[int, OrderedDict[int, bytes]] = OrderedDict()

    def push(self, flow: int, sequence: int, packet: bytes) -> bool:
        """False if the queue is full. A retransmission of a packet that is still queued takes no room."""
        if sequence in self._flows.get(flow, ()):
            return True
        if queue_budget().is_full(self):
            return False
        self._flows.setdefault(flow, OrderedDict())[sequence] = packet
        self.queued_bytes += len(packet)
        return True

    def pop(self) -> bytes:
        flow, packets = self._flows.popitem(last=False)
        _, packet = packets.popitem(last=False)
        if packets:
            self._flows[flow] = packets
        self.queued_bytes -= len(packet)
        self.sent_bytes += len(packet)
        return packet

    def discard(self, flow: int) -> None:
        if packets := self._flows.pop(flow, None):
            self.queued_bytes -= sum(map(len, packets.values()))

    def clear(self) -> None:
        self._flows.clear()
        self.queued_bytes = 0


class FairQueue:
    """Start-time fair queuing. A class earns no credit while it is idle or over its limit."""

    def __init__(self, classes: Mapping[str, ClassQueue], rate: int) -> None:
        self.classes = classes
        self.pacer = Pacer(rate)
        self._virtual_time = 0.0

    def ready_at(self) -> float | None:
        """When the next packet may leave, or None if there is none."""
        times = [queue.pacer.ready_at for queue in self.classes.values() if queue.queued_bytes]
        return max(self.pacer.ready_at, min(times)) if times else None

    def pop(self, now: float) -> bytes | None:
        eligible = [queue for queue in self.classes.values() if queue.queued_bytes and queue.pacer.ready_at <= now]
        if not eligible or self.pacer.ready_at > now:
            return None
        queue = min(eligible, key=lambda candidate: candidate.start_tag)
        packet = queue.pop()
        self._virtual_time = max(self._virtual_time, queue.start_tag)
        queue.start_tag = self._virtual_time + len(packet) / queue.weight
        queue.pacer.charge(len(packet), now)
        self.pacer.charge(len(packet), now)
        self.pacer.set_backlog(has_backlog=any(other.queued_bytes and other.pacer.ready_at <= now for other in eligible))
        return packet
