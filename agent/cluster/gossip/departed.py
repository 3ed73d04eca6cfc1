"""Prunes departed origins from the version vector without missing or repeating an invalidation.

An invalidation is a dot (origin, generation, sequence), and each agent keeps a version vector of those it has seen
(`agent.core.clocks`). An ended generation's entry still reveals gaps and filters duplicates. It is pruned under these rules:

1. The member left, failed or restarted at least `GONE_S` ago.
2. Every live member has since reported the same complete sequence. Members started later are exempt, as they cache nothing older.
3. Pruned counts stay in a bounded table, so late messages and old contexts do not restore the entry. A higher sequence number, from a
   partitioned member, does.

Reports take eight bytes per generation, under the gossip key `seen`.
"""

from collections.abc import Mapping
from hashlib import blake2b
from typing import Final, Protocol

from agent.cluster.gossip.streams import BORDER, StreamKey, StreamState

GONE_S: Final = 10.0
REPORTED_MAX: Final = 48
"""Complete generations per report. As many recently pruned ones are repeated for members that have not pruned them yet."""
PRUNED_MAX: Final = 1_024
MARK_BYTES: Final = 8
SKEW_MS: Final = 2_000
"""Generations are wall times of different hosts. This allows the hybrid clock's 500 ms of skew, plus startup time."""
REPORT_S: Final = 5.0
REPORTS_PER_S: Final = 4.0
"""Cluster-wide report budget, which amounts to at most 3 kB/s."""


class StreamTable(Protocol):
    """The invalidation streams that an agent tracks, and the live members."""

    own: StreamState
    streams: dict[StreamKey, StreamState]
    newest: dict[str, int]
    live: list[str]

    def forget(self, stream: StreamState) -> None: ...


class Member:
    """A live member's report. `generation` is its start time in Unix milliseconds."""

    __slots__ = ("generation", "marks")

    def __init__(self, generation: int, report: bytes) -> None:
        self.generation = generation
        self.marks = {report[offset : offset + MARK_BYTES] for offset in range(0, len(report) - MARK_BYTES + 1, MARK_BYTES)}


class DepartedOrigins:
    """Pruning state for one agent's version vector."""

    def __init__(self, core: StreamTable, started: float) -> None:
        self.core = core
        self.pruned: dict[StreamKey, int] = {}
        """Final sequence number of each pruned stream, most recently pruned last."""
        self.count = 0
        self._gone: dict[StreamKey, float] = {}
        """When each departure was noticed."""
        self._started = started
        self._started_ms = core.own.generation
        self._reported_at = float("-inf")

    def knows(self, origin: str, generation: int, sequence: int) -> bool:
        """Whether a pruned stream already covered this sequence number."""
        return sequence <= self.pruned.get((origin, generation), 0)

    def recall(self, stream: StreamState, now: float) -> None:
        """Resume a pruned stream that reappeared from its recorded sequence number."""
        count = self.pruned.pop((stream.origin, stream.generation), 0)
        if count:
            stream.adopt(count, now)

    def poll(self, now: float) -> list[StreamState]:
        """Return the ended streams that have no local gaps, oldest first. Call it periodically."""
        core = self.core
        gone: dict[StreamKey, float] = {}
        for key, stream in core.streams.items():
            ended = stream.generation < core.newest.get(stream.origin, 0) or stream.origin not in core.live
            if ended and stream is not core.own and BORDER not in stream.origin:
                gone[key] = self._gone.get(key, now)
        self._gone = gone
        candidates = [core.streams[key] for key, since in gone.items() if now - since >= GONE_S and not core.streams[key].missing]
        return sorted(candidates, key=lambda stream: (stream.generation, stream.origin))

    def report(self, candidates: list[StreamState], now: float, members: int) -> bytes | None:
        """Encode a report on the given streams, or return None if it is too soon."""
        if now - self._reported_at < max(REPORT_S, members / REPORTS_PER_S):
            return None
        self._reported_at = now
        latest = list(self.pruned.items())[-REPORTED_MAX:]
        marks = [mark_of(stream.origin, stream.generation, stream.highest) for stream in candidates[:REPORTED_MAX]]
        return b"".join([*marks, *(mark_of(*key, count) for key, count in latest)])

    def prune(self, candidates: list[StreamState], members: Mapping[str, Member], now: float) -> None:
        """Drop the streams that all other live `members` report as complete."""
        for stream in candidates:
            key = (stream.origin, stream.generation)
            gone_ms = self._started_ms + (self._gone[key] - self._started) * 1000.0
            if _all_have(members, stream, gone_ms + SKEW_MS):
                self.drop(stream)
                del self._gone[key]
                self.count += 1

    def drop(self, stream: StreamState) -> None:
        """Stop tracking a stream but keep its position, so that its invalidations do not count as missed if it reappears."""
        self.core.forget(stream)
        self.pruned[stream.origin, stream.generation] = stream.floor
        if len(self.pruned) > PRUNED_MAX:
            del self.pruned[next(iter(self.pruned))]


def _all_have(members: Mapping[str, Member], stream: StreamState, started_after_ms: float) -> bool:
    mark = mark_of(stream.origin, stream.generation, stream.highest)
    for name, member in members.items():
        is_later_generation = name == stream.origin and member.generation > stream.generation
        if mark not in member.marks and member.generation <= started_after_ms and not is_later_generation:
            return False
    return True


def mark_of(origin: str, generation: int, count: int) -> bytes:
    """Return the hash that identifies a complete stream in reports."""
    return blake2b(f"{origin}\0{generation}\0{count}".encode(), digest_size=MARK_BYTES).digest()
