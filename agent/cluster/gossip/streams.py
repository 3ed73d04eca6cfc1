"""Tracks received invalidations per origin, and keeps a ring buffer for repairing peers.

A stream is one generation of an origin. It records the highest known sequence number and the gaps below it; all others were applied
or covered by `MarkStale`.
"""

from collections import OrderedDict
from collections.abc import Iterable

from agent.cluster.gossip.messages import PACKET_BYTES, Invalidation, Stream

BORDER = "\x1f"
"""Separates region and name in an origin. Agent names are printable, so none contains it."""

MISSING_MAX = 1_024
"""Missing sequence numbers per stream. Above this all are declared lost, since revalidation is cheaper than repair."""

SHED_HOSTS_MAX = 256
LOST_HOSTS_MAX = 4
"""Hosts per `RepairUnavailable` message. This many fit a packet at any length."""

StreamKey = tuple[str, int]
"""Origin and generation."""


class StreamState:
    """One stream. `missing` maps each missing sequence number to when the gap was found, in seconds on the host's clock."""

    __slots__ = ("advanced_at", "generation", "highest", "hint", "missing", "next_request_at", "origin", "repair_attempts")

    def __init__(self, origin: str, generation: int, now: float) -> None:
        self.origin = origin
        self.generation = generation
        self.highest = 0
        self.missing: dict[int, float] = {}
        self.advanced_at = now
        self.hint = ""
        """The peer that last revealed a gap."""
        self.repair_attempts = 0
        self.next_request_at = 0.0

    @property
    def floor(self) -> int:
        """The highest sequence number with no gaps up to it."""
        return min(self.missing) - 1 if self.missing else self.highest

    def position(self, sequence: int | None = None) -> Stream:
        return Stream(self.origin, self.generation, self.highest if sequence is None else sequence)

    def seen(self, sequence: int) -> bool:
        return sequence <= self.highest and sequence not in self.missing

    def take(self, sequence: int, now: float) -> None:
        """Mark a sequence number as received or abandoned."""
        self.learn(sequence, now)
        if self.missing.pop(sequence, None) is not None:
            self.repair_attempts = 0  # progress resets the retry count
        self.advanced_at = now

    def learn(self, sequence: int, now: float) -> float:
        """Record that a sequence number exists and return 0. If too many are missing, abandon them all and return the stale cutoff."""
        if sequence <= self.highest:
            return 0.0
        if sequence - self.highest + len(self.missing) > MISSING_MAX:
            self.missing.clear()
            self.highest = sequence
            self.advanced_at = now
            self.repair_attempts = 0
            return now
        for number in range(self.highest + 1, sequence + 1):
            self.missing[number] = now
        self.highest = sequence
        self.advanced_at = now
        return 0.0

    def adopt(self, sequence: int, now: float) -> None:
        """Skip everything up to `sequence`, which affects nothing cached here."""
        self.highest = max(self.highest, sequence)
        self.missing = {number: at for number, at in self.missing.items() if number > sequence}
        self.advanced_at = now

    def want(self, sequences: Iterable[int], now: float) -> None:
        """Mark previously skipped sequence numbers as missing."""
        for number in sequences:
            if number <= self.highest and len(self.missing) < MISSING_MAX:
                self.missing.setdefault(number, now)

    def give_up(self, sequences: list[int]) -> float:
        """Abandon sequence numbers. Return the stale cutoff: the latest discovery time, which is after they were issued."""
        return max((self.missing.pop(number) for number in sequences if number in self.missing), default=0.0)


class Ring:
    """The newest invalidations from all origins, bounded by count and size."""

    def __init__(self, entries_max: int, bytes_max: int) -> None:
        self.entries_max = entries_max
        self.bytes_max = bytes_max
        self.bytes = 0
        self._items: OrderedDict[tuple[str, int, int], Invalidation] = OrderedDict()

    def __len__(self) -> int:
        return len(self._items)

    def add(self, item: Invalidation) -> list[Invalidation]:
        """Add an invalidation and return those evicted."""
        key = (item.origin, item.generation, item.sequence)
        evicted: list[Invalidation] = []
        if key in self._items:
            return evicted
        self._items[key] = item
        self.bytes += invalidation_bytes(item)
        while len(self._items) > self.entries_max or self.bytes > self.bytes_max:
            oldest = self._items.pop(next(iter(self._items)))
            self.bytes -= invalidation_bytes(oldest)
            evicted.append(oldest)
        return evicted

    def of(self, origin: str, generation: int) -> list[Invalidation]:
        """Return one stream's stored invalidations, oldest first."""
        return [item for item in self._items.values() if item.origin == origin and item.generation == generation]

    def get(self, origin: str, generation: int, sequence: int) -> Invalidation | None:
        return self._items.get((origin, generation, sequence))


class EvictedSummary:
    """Summarizes an origin's own invalidations that were evicted from its ring, as a sequence range per host.

    A peer that missed them can then revalidate only those hosts instead of its whole cache.
    """

    def __init__(self) -> None:
        self._hosts: dict[bytes, tuple[int, int]] = {}
        """First and last sequence number per host. The empty key covers wider invalidations and hosts over the limit."""
        self._last = 0
        """The last sequence number recorded. Evictions happen in order."""

    def note(self, item: Invalidation) -> None:
        """Record an invalidation evicted from the ring."""
        host = item.host.lower() if item.kind in ("url", "prefix", "host") and item.sequence == self._last + 1 else b""
        if host not in self._hosts and len(self._hosts) >= SHED_HOSTS_MAX:
            host = b""
        first = self._hosts.get(host, (item.sequence, 0))[0]
        self._hosts[host] = (first, item.sequence)
        self._last = max(self._last, item.sequence)

    def hosts(self, sequences: Iterable[int]) -> tuple[bytes, ...]:
        """Return a superset of the hosts that these invalidations affected, or an empty tuple if it could be any."""
        wanted = sorted(sequences)
        if not wanted or wanted[-1] > self._last:
            return ()
        found = sorted(host for host, (first, last) in self._hosts.items() if first <= wanted[-1] and wanted[0] <= last)
        return tuple(found) if b"" not in found and len(found) <= LOST_HOSTS_MAX else ()


def invalidation_bytes(item: Invalidation) -> int:
    """Return an upper bound on an invalidation's encoded size."""
    return (
        36 + len(item.origin.encode()) + len(item.host) + len(item.value) + sum(20 + len(stream.origin.encode()) for stream in item.after)
    )


def batches(items: list[Invalidation], budget: int = PACKET_BYTES) -> list[tuple[Invalidation, ...]]:
    """Split invalidations into batches that each fit one message."""
    found: list[list[Invalidation]] = []
    remaining = 0
    for item in items:
        size = invalidation_bytes(item)
        if not found or size > remaining:
            found.append([])
            remaining = budget - 16
        found[-1].append(item)
        remaining -= size
    return [tuple(batch) for batch in found]
